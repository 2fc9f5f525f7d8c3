//! The arguments of the queries by label.

use super::filter::LabelFilter;
use kvshard::command::ArgsBuf;
use kvshard::series_settings::Aggregator;
use kvshard::types::time_series::RangeQuery;
use kvshard::types::time_series::syntax::{before, behind, refusal};
use kvshard::{Args, Error};

/// What ends the list of SELECTED_LABELS.
const KEYWORDS: [&str; 8] =
    ["aggregation", "align", "count", "excludeempty", "filter", "filter_by_ts", "filter_by_value", "groupby"];
const SELECTED_LABELS_MAX: usize = 50;

#[derive(Default)]
pub(super) struct LabelQuery {
    pub filter: LabelFilter,
    pub selection: Selection,
    pub shown: ShownLabels,
    pub has_latest: bool,
    pub skips_empty: bool,
    /// GROUPBY's label and reducer.
    pub grouping: Option<(Box<[u8]>, Aggregator)>,
}

/// What a query wants of the series that pass its filter.
#[derive(Default)]
pub(super) enum Selection {
    #[default]
    Keys,
    LabelNames,
    ValuesOf(Box<[u8]>),
    Last,
    Range(RangeQuery),
}

#[derive(Default)]
pub(super) enum ShownLabels {
    #[default]
    None,
    All,
    Selected(ArgsBuf),
}

impl LabelQuery {
    pub(super) fn of_keys(args: Args<'_>) -> Result<LabelQuery, Error> {
        Ok(LabelQuery { filter: LabelFilter::parse(args)?, ..LabelQuery::default() })
    }

    pub(super) fn of_labels(args: Args<'_>) -> Result<LabelQuery, Error> {
        let (selection, rest) = if args.is(0, "labels") {
            (Selection::LabelNames, args.from(1))
        } else if args.is(0, "values") {
            (Selection::ValuesOf(args.get(1).ok_or_else(|| Error::wrong_arity("ts.querylabels"))?.into()), args.from(2))
        } else {
            return Err(refusal("unknown subtype, must be one of LABELS|VALUES"));
        };
        let filter = match rest.len() {
            0 => LabelFilter::default(),
            _ if !rest.is(0, "filter") => return Err(refusal("unknown argument, expected FILTER")),
            1 => return Err(refusal("FILTER given with no filter expressions")),
            _ => LabelFilter::parse(rest.from(1))?,
        };
        Ok(LabelQuery { filter, selection, ..LabelQuery::default() })
    }

    pub(super) fn of_last(args: Args<'_>) -> Result<LabelQuery, Error> {
        let conditions = behind(args, "filter").ok_or_else(|| Error::wrong_arity("ts.mget"))?;
        let has_latest = behind(args, "latest").is_some();
        Ok(LabelQuery { shown: shown_labels(args)?, selection: Selection::Last, has_latest, ..LabelQuery::of_keys(conditions)? })
    }

    pub(super) fn of_range(args: Args<'_>, is_reverse: bool) -> Result<LabelQuery, Error> {
        let command = if is_reverse { "ts.mrevrange" } else { "ts.mrange" };
        let options = before(args, "filter");
        let range = RangeQuery::parse(command, options, 1, is_reverse)?;
        let rest = behind(args, "filter").ok_or_else(|| refusal("missing FILTER argument"))?;
        let conditions = before(before(rest, "groupby"), "excludeempty");
        let skips_empty = behind(args, "excludeempty").is_some();
        let grouping = match behind(rest, "groupby") {
            _ if behind(options, "groupby").is_some() => return Err(refusal("GROUPBY should always come after filter")),
            _ if conditions.is_empty() => return Err(refusal("missing labels for filter argument")),
            None => None,
            Some(_) if skips_empty => return Err(refusal("EXCLUDEEMPTY is not allowed with GROUPBY")),
            Some(group) if group.len() != 3 || !group.is(1, "reduce") => return Err(Error::wrong_arity(command)),
            Some(_) if range.aggregators(0).len() > 1 => {
                return Err(refusal("GROUPBY is not allowed when multiple aggregators are specified"));
            }
            Some(group) => match Aggregator::named(group.at(2)) {
                None | Some(Aggregator::First | Aggregator::Last | Aggregator::Twa) => {
                    return Err(refusal("Invalid reducer type"));
                }
                Some(reducer) => Some((group.at(0).into(), reducer)),
            },
        };
        Ok(LabelQuery {
            shown: shown_labels(options)?,
            filter: LabelFilter::parse(conditions)?,
            has_latest: range.has_latest,
            selection: Selection::Range(range),
            skips_empty,
            grouping,
        })
    }

    pub(super) fn reads_samples(&self) -> bool {
        matches!(self.selection, Selection::Last | Selection::Range(_))
    }

    pub(super) fn needs_labels(&self) -> bool {
        matches!(self.selection, Selection::LabelNames | Selection::ValuesOf(_))
            || !matches!(self.shown, ShownLabels::None)
            || self.grouping.is_some()
    }
}

fn shown_labels(args: Args<'_>) -> Result<ShownLabels, Error> {
    match (behind(args, "withlabels"), behind(args, "selected_labels").map(|rest| KEYWORDS.into_iter().fold(rest, before))) {
        (None, None) => Ok(ShownLabels::None),
        (Some(_), None) => Ok(ShownLabels::All),
        (Some(_), Some(_)) => Err(refusal("cannot accept WITHLABELS and SELECT_LABELS together")),
        (None, Some(names)) if names.is_empty() => Err(refusal("SELECT_LABELS should have at least 1 parameter")),
        (None, Some(names)) if names.len() > SELECTED_LABELS_MAX => Err(refusal("reached max size for SELECT_LABELS")),
        (None, Some(names)) => Ok(ShownLabels::Selected(names.to_buf())),
    }
}

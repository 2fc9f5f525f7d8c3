//! The dictionary itself: suggestions in pages, sorted by their text in lower case and then by the text itself.
//!
//! The completions of a prefix are a range. Each page knows its best score and its shortest text, so that a search skips pages
//! that cannot improve its result. A change is two binary searches and a pass over one page.

use crate::defrag::Mover;

/// As in Redis.
pub(crate) const CHARACTERS_MAX: usize = 255;
const PAGE_LEN_MAX: usize = 128;

#[derive(Clone, Default)]
pub(crate) struct Suggestions {
    /// None is empty.
    pages: Vec<Page>,
    count: usize,
}

#[derive(Clone, Default)]
pub(crate) struct Page {
    pub entries: Vec<Suggestion>,
    pub score_max: f32,
    pub characters_min: u8,
    /// The heap bytes that the entries own.
    bytes: usize,
}

#[derive(Clone)]
pub(crate) struct Suggestion {
    /// The text in lower case, the text itself unless that is the same, and the payload.
    bytes: Box<[u8]>,
    /// Never NaN.
    pub score: f32,
    folded_end: u16,
    text_end: u16,
    pub characters: u8,
}

/// A page's number, and a position in that page.
pub(crate) type PagePosition = (usize, usize);

/// Converts each character to lower case, whatever its neighbours are.
pub(crate) fn fold(text: &str) -> String {
    text.chars().flat_map(|character| character.to_lowercase().take(1)).collect()
}

impl Suggestion {
    /// `None` if the text is empty or too long. Bytes that are not UTF-8 become U+FFFD.
    pub(crate) fn new(text: &[u8], score: f32, payload: &[u8]) -> Option<Suggestion> {
        let text = (text.len() <= 4 * CHARACTERS_MAX).then(|| String::from_utf8_lossy(text))?;
        let characters = Some(text.chars().count()).filter(|count| (1..=CHARACTERS_MAX).contains(count))? as u8;
        let folded = fold(&text);
        let own = if folded == text { "" } else { &text };
        let bytes = [folded.as_bytes(), own.as_bytes(), payload].concat().into();
        Some(Suggestion {
            bytes,
            score,
            folded_end: folded.len() as u16,
            text_end: (folded.len() + own.len()) as u16,
            characters,
        })
    }

    pub(crate) fn folded(&self) -> &[u8] {
        &self.bytes[..self.folded_end.into()]
    }

    pub(crate) fn text(&self) -> &[u8] {
        if self.folded_end == self.text_end { self.folded() } else { &self.bytes[self.folded_end.into()..self.text_end.into()] }
    }

    /// Empty if there is none.
    pub(crate) fn payload(&self) -> &[u8] {
        &self.bytes[self.text_end.into()..]
    }

    fn order(&self) -> (&[u8], &[u8]) {
        (self.folded(), self.text())
    }
}

impl Suggestions {
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn pages(&self) -> &[Page] {
        &self.pages
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let pages = self.pages.iter().map(|page| page.bytes + page.entries.capacity() * size_of::<Suggestion>());
        self.pages.capacity() * size_of::<Page>() + pages.sum::<usize>()
    }

    /// The position of the first suggestion for which `is_before` does not hold; or the end of the last page.
    pub(crate) fn seek(&self, is_before: impl Fn(&Suggestion) -> bool) -> PagePosition {
        let Some((_, others)) = self.pages.split_last() else { return (0, 0) };
        let page = others.partition_point(|page| page.entries.last().is_some_and(&is_before));
        (page, self.pages[page].entries.partition_point(is_before))
    }

    pub(crate) fn get(&self, (page, at): PagePosition) -> Option<&Suggestion> {
        self.pages.get(page)?.entries.get(at)
    }

    /// The position of the suggestion with the same text; or, as the error, the position where it belongs.
    pub(crate) fn find(&self, wanted: &Suggestion) -> Result<PagePosition, PagePosition> {
        let position = self.seek(|entry| entry.order() < wanted.order());
        if self.get(position).is_some_and(|entry| entry.text() == wanted.text()) { Ok(position) } else { Err(position) }
    }

    /// Adds or replaces a suggestion. The old payload stays unless there is a new one.
    pub(crate) fn set(&mut self, new: Suggestion) {
        if self.pages.is_empty() {
            self.pages = vec![Page::default()];
        }
        let found = self.find(&new);
        let (Ok((page, at)) | Err((page, at))) = found;
        let entries = &mut self.pages[page].entries;
        match found {
            Ok(_) if new.payload().is_empty() => entries[at].score = new.score,
            Ok(_) => entries[at] = new,
            Err(_) => entries.insert(at, new),
        }
        self.count += usize::from(found.is_err());
        if entries.len() == PAGE_LEN_MAX {
            let upper = Page { entries: entries.split_off(PAGE_LEN_MAX / 2), ..Page::default() };
            entries.shrink_to_fit();
            self.pages.insert(page + 1, upper);
            self.pages[page + 1].summarize();
        }
        self.pages[page].summarize();
    }

    pub(crate) fn remove(&mut self, (page, at): PagePosition) {
        let entries = &mut self.pages[page].entries;
        entries.remove(at);
        entries.shrink_to(2 * entries.len().next_power_of_two());
        self.count -= 1;
        if entries.is_empty() {
            self.pages.remove(page);
            self.pages.shrink_to(2 * self.pages.len().next_power_of_two());
        } else {
            self.pages[page].summarize();
        }
    }

    /// Drops pages with about `budget` suggestions, and at least one page.
    pub(crate) fn drop_pages(&mut self, budget: usize) {
        let goal = self.count.saturating_sub(budget.max(1));
        while let Some(page) = self.pages.pop_if(|_| self.count > goal) {
            self.count -= page.entries.len();
        }
    }

    /// Moves the blocks of a page; false if there is no such page.
    pub(crate) fn defragment_page(&mut self, page: usize, mover: &mut Mover) -> bool {
        if page == 0 {
            mover.vec(&mut self.pages);
        }
        let Some(page) = self.pages.get_mut(page) else { return false };
        mover.vec(&mut page.entries);
        page.entries.iter_mut().for_each(|entry| mover.slice(&mut entry.bytes));
        true
    }
}

impl Page {
    fn summarize(&mut self) {
        (self.score_max, self.characters_min, self.bytes) = (f32::NEG_INFINITY, u8::MAX, 0);
        for entry in &self.entries {
            self.score_max = self.score_max.max(entry.score);
            self.characters_min = self.characters_min.min(entry.characters);
            self.bytes += entry.bytes.len();
        }
    }
}

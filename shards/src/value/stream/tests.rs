use super::*;
use crate::value::item::Item;
use proptest::prelude::*;

type Fields = Vec<(Vec<u8>, Vec<u8>)>;
type Model = Vec<(StreamId, Fields)>;

fn push(log: &mut Log, id: StreamId, fields: &Fields, limits: &BlockLimits) {
    log.push(id, fields.iter().map(|(name, value)| (Item::Bytes(name), Item::Bytes(value))), limits);
}

fn shown<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Model {
    entries.map(|entry| (entry.id, entry.fields().map(|(name, value)| (name.to_vec(), value.to_vec())).collect())).collect()
}

#[derive(Debug, Clone)]
enum StreamEdit {
    Push(u64, u64, Fields),
    Delete(usize),
    Trim(Option<usize>, usize, bool, u64),
    Range(usize, usize),
}

fn word() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        6 => "[ab]{2}".prop_map(String::into_bytes),
        3 => (any::<i64>(), 0u32..64).prop_map(|(int, shift)| (int >> shift).to_string().into_bytes()),
        1 => (0usize..500).prop_map(|len| vec![b'y'; len]),
        1 => (65_000usize..66_000).prop_map(|len| vec![b'z'; len]),
    ]
}

fn fields() -> impl Strategy<Value = Fields> {
    prop_oneof![
        5 => prop::collection::vec(word(), 2).prop_map(|values| [b"name".to_vec(), b"17".to_vec()].into_iter().zip(values).collect()),
        1 => prop::collection::vec((word(), word()), 1..4),
    ]
}

fn step() -> impl Strategy<Value = StreamEdit> {
    let time = prop_oneof![6 => Just(0u64), 3 => 1u64..70, 1 => any::<u32>().prop_map(u64::from)];
    prop_oneof![
        12 => (time, 0u64..200, fields()).prop_map(|(ms, seq, fields)| StreamEdit::Push(ms, seq, fields)),
        3 => any::<usize>().prop_map(StreamEdit::Delete),
        1 => (any::<Option<usize>>(), any::<usize>(), any::<bool>(), 0u64..9).prop_map(|(id, len, blocks, limit)| StreamEdit::Trim(id, len, blocks, limit)),
        2 => (any::<usize>(), any::<usize>()).prop_map(|(from, to)| StreamEdit::Range(from, to)),
    ]
}

proptest! {
    #[test]
    fn behaves_as_a_list_of_entries(steps in prop::collection::vec(step(), 0..150), bytes in 0usize..300, entries in 0usize..9) {
        let limits = BlockLimits { bytes, entries };
        let (mut log, mut model) = (Log::default(), Model::new());
        for step in steps {
            let at = |index: usize, model: &Model| model.get(index % model.len().max(1)).map_or(StreamId::new(3, 3), |entry| entry.0);
            match step {
                StreamEdit::Push(ms, seq, fields) => {
                    let id = StreamId::new(log.last_id.ms + ms, if ms == 0 { log.last_id.seq + 1 + seq / 20 } else { seq / 50 });
                    push(&mut log, id, &fields, &limits);
                    model.push((id, fields));
                }
                StreamEdit::Delete(index) => {
                    let id = at(index, &model);
                    prop_assert_eq!(log.delete(id), model.iter().any(|entry| entry.0 == id));
                    model.retain(|entry| entry.0 != id);
                }
                StreamEdit::Trim(id, len, whole_blocks, limit) => {
                    let keep = id.map_or(Keep::Newest((len % (model.len() + 2)) as u64), |index| Keep::From(at(index, &model)));
                    let most = match keep {
                        Keep::Newest(count) => model.len().saturating_sub(count as usize),
                        Keep::From(id) => model.iter().filter(|entry| entry.0 < id).count(),
                    };
                    let removed = log.trim(keep, whole_blocks, if whole_blocks { limit } else { 0 });
                    let is_right = if whole_blocks { removed <= most && (limit == 0 || removed as u64 <= limit) } else { removed == most };
                    prop_assert!(is_right);
                    model.drain(..removed);
                }
                StreamEdit::Range(from, to) => {
                    let (from, to) = (at(from, &model), at(to, &model));
                    let wanted: Model = model.iter().filter(|entry| (from..=to).contains(&entry.0)).cloned().collect();
                    prop_assert!(shown(log.range(from, to)) == wanted);
                    prop_assert!(shown(log.range_back(from, to)).into_iter().rev().eq(wanted));
                }
            }
            log.check_invariants();
            prop_assert_eq!((log.len(), log.first()), (model.len(), model.first().map(|entry| entry.0).unwrap_or_default()));
        }
        prop_assert!(shown(log.range(StreamId::MIN, StreamId::MAX)) == model);
    }
}

fn filled(entries: u64, limits: &BlockLimits) -> Stream {
    let mut stream = Stream::default();
    for number in 0..entries {
        // Without any repetition, so that nothing but lengths and names can be saved.
        let value = |field: u64| {
            (0..10).map(|at| b'a' + (number.wrapping_mul(6_364_136_223_846_793_005 + field) >> (5 * at + 8)) as u8 % 26).collect()
        };
        let fields = (0..5).map(|field| (format!("field{field:05}").into_bytes(), value(field))).collect();
        push(&mut stream.log, StreamId::new(1_700_000_000_000 + number / 50, number % 50), &fields, limits);
    }
    stream
}

/// redis-server 7.0.15 takes 71.6 bytes for each of these entries.
#[test]
fn an_entry_takes_little_more_than_its_values() {
    let stream = filled(100_000, &BlockLimits { bytes: 4096, entries: 100 });
    let bytes = stream.bytes() as f64 / 100_000.0;
    assert!(bytes < 0.75 * 71.6, "{bytes}");
}

#[test]
fn a_large_stream_is_freed_in_slices() {
    let mut stream = filled(30_000, &BlockLimits { bytes: 4096, entries: 10 });
    let mut group = Group::new(StreamId::MIN, None);
    let consumer = group.add_consumer(b"c", 0).unwrap();
    for seq in 1..=10_000 {
        group.set_pending(Pending { id: StreamId::new(1, seq), delivered_ms: 0, deliveries: 1, consumer });
    }
    stream.groups.insert(b"g"[..].into(), group);
    stream.check_invariants();
    assert_eq!(stream.elements(), 40_001);
    let slices = (1..).take_while(|_| !stream.free_some(1000)).count();
    assert!((10..100).contains(&slices), "{slices}");
    assert_eq!(stream.elements(), 0);
}

#[test]
fn pending_entries_belong_to_one_consumer() {
    let mut group = Group::default();
    let [a, b] = [b"a", b"b"].map(|name| group.add_consumer(name, 5).unwrap());
    assert!(group.add_consumer(b"a", 6).is_none());
    let pending = |seq, consumer| Pending { id: StreamId::new(1, seq), delivered_ms: 7, deliveries: 1, consumer };
    (1..=200).for_each(|seq| group.set_pending(pending(seq, if seq % 2 == 0 { a } else { b })));
    group.set_pending(pending(2, b));
    assert_eq!(group.acknowledge(StreamId::new(1, 3)).map(|pending| pending.consumer), Some(b));
    assert!(group.acknowledge(StreamId::new(1, 3)).is_none());
    group.check_invariants();
    let seqs =
        |group: &Group, consumer| group.pending_from(StreamId::new(1, 196), consumer).map(|p| p.id.seq).collect::<Vec<_>>();
    assert_eq!((seqs(&group, Some(a)), seqs(&group, None)), (vec![196, 198, 200], vec![196, 197, 198, 199, 200]));
    assert_eq!((group.remove_consumer(b"b"), group.remove_consumer(b"b")), (Some(100), None));
    group.check_invariants();
    assert_eq!(group.add_consumer(b"c", 8), Some(b), "its number is free again");
}

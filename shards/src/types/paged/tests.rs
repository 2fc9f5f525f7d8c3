//! Paged arrays against plain vectors.

use super::*;
use crate::codec::rdb::{Compression, Reader, ValueWriter};
use crate::random::Random;
use crate::types::RESERVED_BYTES_MAX;

fn contents(array: &Paged) -> Vec<u8> {
    array.parts(0..array.len()).collect::<Vec<_>>().concat()
}

fn encoded(array: &Paged, compression: Compression, want: usize) -> Vec<u8> {
    let (mut bytes, mut next) = (Vec::new(), Some(0));
    while let Some(cursor) = next {
        next = array.encode(cursor, want, &mut ValueWriter::new(&mut bytes, compression));
    }
    bytes
}

/// The blocks that dropping the node would free.
fn own_blocks(node: &Node) -> usize {
    match node {
        Node::Branch(Some(children)) if node.is_unique() => 1 + children.iter().map(own_blocks).sum::<usize>(),
        _ => node.is_unique().into(),
    }
}

#[test]
fn every_version_keeps_its_bytes_and_encodes_them() {
    let mut random = Random::new(1);
    for len in [1, 9, PAGE_BYTES, PAGE_BYTES + 1, 2 * PAGE_BYTES + 266, FANOUT * PAGE_BYTES, FANOUT * PAGE_BYTES + 3] {
        let mut versions = vec![(Paged::new(len), vec![0; len])];
        for density in [0, 1, 100, 0, 10, 100] {
            let (mut array, mut model) = versions.last().unwrap().clone();
            let at = random.below(len as u64) as usize;
            model[at..].fill_with(|| u8::from(random.below(100) < density) * random.below(256) as u8);
            array.write(at, &model[at..]);
            (*array.get_mut(at / 2), model[at / 2]) = ([7], 7);
            assert_eq!(*array.get(at), [model[at]]);
            (0..).take_while(|number| array.defragment(*number, &mut Mover::new(|_| true, 1))).count();
            versions.push((array, model));
        }
        for (array, model) in versions {
            for compression in [Compression::Lzf, Compression::None] {
                let (bytes, mut foreign) = (encoded(&array, compression, 1), Vec::new());
                assert!(*Reader::new(&bytes).module_string().unwrap().into_bytes() == model);
                ValueWriter::new(&mut foreign, compression).module_string(&model);
                for input in [&bytes, &foreign] {
                    let decoded = Paged::decode(&mut Reader::new(input)).unwrap();
                    assert!(contents(&decoded) == model && encoded(&decoded, compression, usize::MAX) == bytes);
                }
            }
        }
    }
}

#[test]
fn a_write_to_a_copy_takes_one_path() {
    let mut array = Paged::new(RESERVED_BYTES_MAX as usize);
    (0..array.len()).step_by(10_000_000).for_each(|at| *array.get_mut(at) = [1]);
    let mut copy = array.clone();
    *array.get_mut(0) = [2];
    assert_eq!((own_blocks(&array.root), own_blocks(&copy.root), *copy.get(0)), (5, 5, [1]));
    assert!(copy.free_some(1000));
    let blocks = own_blocks(&array.root);
    assert_eq!((1..).find(|_| array.free_some(1)), Some(blocks));
}

#[test]
fn zeros_take_little_room() {
    let bytes = encoded(&Paged::new(1 << 20), Compression::Lzf, 100);
    assert!(bytes.len() < (1 << 20) / 80);
    assert_eq!(own_blocks(&Paged::decode(&mut Reader::new(&bytes)).unwrap().root), 0);
}

#[test]
fn a_false_length_is_refused() {
    for len in [0, 1, 3, RESERVED_BYTES_MAX as usize, usize::MAX] {
        let mut bytes = Vec::new();
        ValueWriter::new(&mut bytes, Compression::Lzf).module_string_head(len, Some(3));
        bytes.extend(b"\x01ab");
        assert!(Paged::decode(&mut Reader::new(&bytes)).is_err());
    }
}

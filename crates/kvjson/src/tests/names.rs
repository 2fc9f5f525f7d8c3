//! Which names are shared.

use crate::names::{Name, hash};

fn is_shared(name: &str) -> bool {
    let (name, mut packed) = (name.as_bytes(), Vec::new());
    Name::sharing(name, hash(name)).pack(&mut packed);
    assert_eq!(Name::read(&mut &packed[..]).bytes(), name);
    matches!(Name::read(&mut &packed[..]), Name::Shared(_))
}

#[test]
fn a_frequent_name_is_shared_with_all_threads() {
    assert_eq!((1..100).find(|_| is_shared("frequent")), Some(16));
    assert!(std::thread::spawn(|| is_shared("frequent")).join().unwrap());
}

#[test]
fn ids_stay_in_their_documents() {
    for name in ["17", "user:1234", "2026-01-01", "a\"b", "", &"x".repeat(126), &"x".repeat(127)] {
        assert!((0..100).all(|_| !is_shared(name)), "{name}");
    }
    let letters = |id: u32| (0..6).map(|at| char::from(b'A' + (id >> (4 * at) & 15) as u8)).collect::<String>();
    assert!((0..100_000).all(|id| !is_shared(&letters(id))));
}

//! A node whose index is a queue of jobs. A worker keeps replacing the oldest, which are the ones that the readers ask for.

use super::connection::{Connection, Heard};
use super::{Fleet, Workload};
use crate::simulation::workload;
use std::collections::BTreeSet;

/// A job and its successor are in one slot, so each shard has its number of waiting jobs at every moment.
const JOBS: usize = 120;
const TAGS: usize = 4;
/// These wait throughout and sort first. They are deleted and written again in transactions.
const STANDING: usize = 5;
const STEPS: usize = 12_000;
/// Each with the rows of its page.
const QUERIES: [(&str, usize); 6] = [
    ("FT.SEARCH jobs @s:{waiting} NOCONTENT SORTBY n LIMIT 0 40", 40),
    ("FT.SEARCH jobs @s:{waiting} SORTBY n LIMIT 0 125", JOBS + STANDING),
    ("FT.SEARCH jobs '@s:{waiting}=>[KNN 10 @v $v]' NOCONTENT", 10),
    ("FT.SEARCH jobs '@s:{waiting}=>[KNN 50 @v $v]' NOCONTENT LIMIT 0 99", 50),
    ("FT.AGGREGATE jobs '@s:{waiting}=>[KNN 20 @v $v]' LOAD 1 __key", 20),
    ("FT.AGGREGATE jobs @s:{waiting} LOAD 1 __key LIMIT 0 125", JOBS + STANDING),
];

pub(super) fn history(fleet: &mut Fleet) -> Result<(), String> {
    fleet.add(&[]);
    let mut clients = Clients { worker: Connection::to(0), readers: Vec::new(), oldest: STANDING };
    let algorithm = fleet.random.pick(&["FLAT", "HNSW"]);
    let create = format!("FT.CREATE jobs SCHEMA s TAG n NUMERIC v VECTOR {algorithm} 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    fleet.order(&mut clients, 0, &create)?;
    fleet.ask(&mut clients, 0, &Vec::from_iter((0..STANDING + JOBS).map(add)))?;
    clients.readers.extend([0; 2].map(|node| (Connection::to(node), 0)));
    (0..STEPS).try_for_each(|_| fleet.step(&mut clients))
}

fn key(job: usize) -> String {
    format!("job:{job}{{{}}}", job % TAGS)
}

fn add(job: usize) -> String {
    let vector = (job as f32).to_le_bytes().map(|byte| format!("\\x{byte:02x}")).concat();
    format!("HSET {} s waiting n {job} v \"{vector}\"", key(job))
}

struct Clients {
    worker: Connection,
    /// Each with its query.
    readers: Vec<(Connection, usize)>,
    oldest: usize,
}

impl Workload for Clients {
    fn act(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        for (connection, query) in &mut self.readers {
            if let Heard::Replies(replies) = connection.hear(fleet) {
                let (line, rows) = QUERIES[*query];
                let text = String::from_utf8_lossy(&replies[0]);
                let keys: BTreeSet<_> = text.lines().filter(|line| line.starts_with("job:")).collect();
                if keys.len() != rows || !(0..STANDING).all(|job| keys.contains(&*key(job))) {
                    return Err(format!("{line} finds {} keys: {}", keys.len(), workload::text(&replies[0])));
                }
                fleet.tally.add("pages", 1);
            }
            if !connection.waits() {
                *query = fleet.random.below(QUERIES.len());
                connection.send(fleet, &[format!(r#"{} PARAMS 2 v "\x00\x00\x00\x00" DIALECT 2"#, QUERIES[*query].0)]);
            }
        }
        self.worker.hear(fleet);
        if !self.worker.waits() && !self.readers.is_empty() {
            let standing = fleet.random.below(STANDING);
            let mut lines = vec!["MULTI".into(), format!("DEL {}", key(standing)), add(standing), "EXEC".into()];
            for _ in 0..fleet.random.below(8) {
                let retire = fleet.random.pick(&["DEL #", "HSET # s taken"]).replace('#', &key(self.oldest));
                lines.extend([add(self.oldest + JOBS), retire]);
                self.oldest += 1;
            }
            self.worker.send(fleet, &lines);
        }
        Ok(())
    }
}

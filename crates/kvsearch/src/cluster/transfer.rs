//! Carries the results of a node's tasks to the coordinator, in slices on both sides. For each task: its head, a count, the items.

use crate::budget::Budget;
use crate::cluster::Answers;
use crate::command::{Context, SearchAction, Then};
use crate::wire::{Decoder, Encoder, MALFORMED};
use kvshard::{Error, Reply};

const ITEM_NANOS: usize = 300;

/// The results of a task, which an unused task on the coordinator can take over.
pub(crate) trait Transfer {
    fn encode_head(&self, _out: &mut Encoder) {}

    fn decode_head(&mut self, _input: &mut Decoder<'_>) -> Result<(), Error> {
        Ok(())
    }

    /// How many items are left to encode.
    fn items(&self) -> usize {
        0
    }

    /// Removes the item.
    fn encode_item(&mut self, _out: &mut Encoder) {}

    fn decode_item(&mut self, _input: &mut Decoder<'_>) -> Result<(), Error> {
        Err(MALFORMED)
    }
}

pub(crate) struct Sender<T> {
    tasks: Vec<T>,
    current: Option<T>,
    out: Encoder,
}

impl<T: Transfer + 'static> Sender<T> {
    pub(crate) fn new(tasks: Vec<T>) -> Self {
        Sender { tasks, current: None, out: Encoder::default() }
    }

    pub(crate) fn run(mut self, reply: &mut Reply<'_>) -> SearchAction {
        let mut budget = Budget::SLICE;
        while !budget.is_spent() {
            let before = self.out.written().len();
            if let Some(task) = self.current.as_mut().filter(|task| task.items() > 0) {
                task.encode_item(&mut self.out);
            } else if let Some(task) = self.tasks.pop() {
                task.encode_head(&mut self.out);
                self.out.count(task.items());
                self.current = Some(task);
            } else {
                reply.bulk(self.out.written());
                return SearchAction::Done;
            }
            budget.spend(ITEM_NANOS + self.out.written().len() - before);
        }
        SearchAction::pause(move |_, reply| Ok(self.run(reply)))
    }
}

pub(crate) struct Receiver<T, F> {
    new_task: F,
    /// The last is read up to `position`.
    answers: Answers,
    position: usize,
    /// The last lacks so many `items`.
    tasks: Vec<T>,
    items: usize,
}

impl<T: Transfer + 'static, F: Fn() -> T + 'static> Receiver<T, F> {
    pub(crate) fn new(answers: Answers, new_task: F) -> Self {
        Receiver { new_task, answers, position: 0, tasks: Vec::new(), items: 0 }
    }

    pub(crate) fn run(
        mut self,
        context: &mut Context<'_>,
        reply: &mut Reply<'_>,
        then: impl Then<Vec<T>>,
    ) -> Result<SearchAction, Error> {
        let mut budget = Budget::SLICE;
        while !budget.is_spent() {
            let Some((_, answer)) = self.answers.last() else { return then(self.tasks, context, reply) };
            let input = &mut Decoder::new(&answer[self.position..]);
            if let Some(task) = self.tasks.last_mut().filter(|_| self.items > 0) {
                task.decode_item(input)?;
                self.items -= 1;
            } else {
                let mut task = (self.new_task)();
                task.decode_head(input)?;
                self.items = input.count()?;
                self.tasks.push(task);
            }
            let end = answer.len() - input.rest().len();
            budget.spend(ITEM_NANOS + end - self.position);
            self.position = self.answers.pop_if(|(_, answer)| end == answer.len() && self.items == 0).map_or(end, |_| 0);
        }
        crate::memory::check()?;
        Ok(SearchAction::pause(move |context, reply| self.run(context, reply, then)))
    }
}

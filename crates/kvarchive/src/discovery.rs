//! Finds the present primaries from the addresses that the user has named: nodes, Sentinels, or nodes of a cluster.

use crate::Trouble;
use crate::object::{MAIN_SHARD, is_id};
use crate::source::{Source, ask};
use kvops::address::Endpoint;
use kvops::client::{Client, Value};
use kvops::info::Fields;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::rc::Rc;

/// The longest chain of replicas that is followed to its primary.
const HOPS_MAX: usize = 4;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Primary {
    pub endpoint: Endpoint,
    /// In a cluster: the node's id, and its slots.
    pub node_id: Option<String>,
    pub slots: Vec<Range<usize>>,
}

/// The primaries by their shards. One that has never been reached stands under its node's id.
pub(crate) type Layout = BTreeMap<String, Primary>;

pub(crate) struct Discovery {
    source: Rc<Source>,
    primary_name: Option<String>,
    clients: HashMap<Endpoint, Client>,
    /// Other nodes of the last primary's group or cluster, for when no named address answers.
    neighbours: Vec<Endpoint>,
    /// Ids by which a neighbour shows that it still belongs there: the primary's replication id, or the cluster's node ids.
    ids: Vec<String>,
    /// The last primary that was found without Sentinels or a cluster, and its replication id.
    primary: Option<(Endpoint, String)>,
    shards_of_nodes: HashMap<String, String>,
}

/// A line of CLUSTER NODES.
struct Listed {
    id: String,
    endpoint: Endpoint,
    is_primary: bool,
    epoch: u64,
    slots: Vec<Range<usize>>,
}

impl Discovery {
    pub(crate) fn new(source: Rc<Source>, primary_name: Option<String>) -> Discovery {
        Discovery {
            source,
            primary_name,
            clients: HashMap::new(),
            neighbours: Vec::new(),
            ids: Vec::new(),
            primary: None,
            shards_of_nodes: HashMap::new(),
        }
    }

    /// Goes on from the primary that an earlier archiver has found.
    pub(crate) fn recall(&mut self, endpoint: Endpoint, id: String) {
        self.remember(vec![endpoint.clone()], vec![id.clone()]);
        self.primary = Some((endpoint, id));
    }

    /// A node's replication id and the one before, and whether it is a primary.
    pub(crate) async fn histories(&mut self, endpoint: &Endpoint) -> Result<([String; 2], bool), Trouble> {
        let reply = self.ask(endpoint, &["INFO", "replication"]).await?;
        let text = reply.text();
        let info = Fields::of_lines(&text);
        Ok((["master_replid", "master_replid2"].map(|name| info.text(name).to_owned()), info.text("role") == "master"))
    }

    pub(crate) async fn find(&mut self) -> Result<Layout, Trouble> {
        let seeds: Vec<Endpoint> = self.source.seeds.iter().map(|seed| seed.endpoint.clone()).collect();
        let mut trouble = None;
        let mut opinions = Vec::new();
        for (index, endpoint) in seeds.iter().chain(&self.neighbours.clone()).enumerate() {
            let is_named = index < seeds.len();
            if !is_named && !opinions.is_empty() {
                break;
            }
            match self.consult(endpoint, is_named).await {
                Ok((layout, None)) => return Ok(layout),
                Ok((layout, Some(epoch))) => opinions.push((epoch, layout)),
                Err(why) => drop(trouble.get_or_insert(format!("{endpoint}: {why}."))),
            }
        }
        opinions.into_iter().max_by_key(|(epoch, _)| *epoch).map(|(_, layout)| layout).ok_or(trouble.unwrap_or_default())
    }

    /// What one server says. A Sentinel's word comes with its epoch, as another may know better.
    async fn consult(&mut self, endpoint: &Endpoint, is_named: bool) -> Result<(Layout, Option<u64>), Trouble> {
        let reply = self.ask(endpoint, &["INFO", "server", "cluster"]).await?;
        let text = reply.text();
        let info = Fields::of_lines(&text);
        if [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel") {
            return self.consult_sentinel(endpoint).await;
        }
        let layout = match info.is("cluster_enabled") {
            true => self.consult_cluster(endpoint, is_named).await?,
            false => alone(self.consult_node(endpoint.clone(), is_named).await?),
        };
        Ok((layout, None))
    }

    async fn consult_sentinel(&mut self, endpoint: &Endpoint) -> Result<(Layout, Option<u64>), Trouble> {
        let all = self.ask(endpoint, &["SENTINEL", "MASTERS"]).await?;
        let text = |group: &Value, name| group.field(name).map(|value| value.text().into_owned()).unwrap_or_default();
        let groups =
            all.items().iter().filter(|group| self.primary_name.as_ref().is_none_or(|name| *name == text(group, "name")));
        let [group] = groups.collect::<Vec<_>>()[..] else {
            return Err("name one of this Sentinel's primaries with --primary-name".to_owned());
        };
        // During a failover only this reply has the new primary that goes with the new epoch.
        let address = self.ask(endpoint, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &text(group, "name")]).await?;
        let [host, port] = address.items() else { return Err("it names no primary".to_owned()) };
        let primary = endpoint.neighbour(&host.text(), &port.text()).ok_or("it names no primary")?;
        Ok((alone(primary), Some(text(group, "config-epoch").parse().unwrap_or(0))))
    }

    async fn consult_node(&mut self, mut endpoint: Endpoint, is_named: bool) -> Result<Endpoint, Trouble> {
        for hop in 0..HOPS_MAX {
            let reply = self.ask(&endpoint, &["INFO", "replication"]).await?;
            let text = reply.text();
            let info = Fields::of_lines(&text);
            let ids = [info.text("master_replid"), info.text("master_replid2")];
            if !is_named && !self.ids.iter().any(|id| ids.contains(&&**id)) {
                return Err("it has another history".to_owned());
            }
            if info.text("role") == "master" {
                // A former primary that has restarted claims to be one, until it is demoted.
                if let Some((successor, id)) =
                    self.primary.clone().filter(|(other, id)| hop == 0 && *other != endpoint && !ids.contains(&&**id))
                    && self.histories(&successor).await.is_ok_and(|(ids, is_primary)| is_primary && ids[0] == id)
                {
                    return Ok(successor);
                }
                self.primary = Some((endpoint.clone(), ids[0].to_owned()));
                let replicas =
                    info.lists("slave").filter_map(|(_, replica)| endpoint.neighbour(replica.text("ip"), replica.text("port")));
                self.remember(replicas.chain([endpoint.clone()]).collect(), vec![ids[0].to_owned()]);
                return Ok(endpoint);
            }
            endpoint = endpoint.neighbour(info.text("master_host"), info.text("master_port")).ok_or("it names no primary")?;
        }
        Err("its chain of replicas does not end".to_owned())
    }

    async fn consult_cluster(&mut self, endpoint: &Endpoint, is_named: bool) -> Result<Layout, Trouble> {
        let reply = self.ask(endpoint, &["CLUSTER", "NODES"]).await?;
        let mut nodes: Vec<Listed> = reply.text().lines().filter_map(|line| Listed::parse(endpoint, line)).collect();
        if !is_named && !nodes.iter().any(|node| self.ids.contains(&node.id)) {
            return Err("it is in another cluster".to_owned());
        }
        if nodes.iter().all(|node| node.slots.is_empty()) {
            return Err("its cluster has no slots".to_owned());
        }
        self.remember(
            nodes.iter().map(|node| node.endpoint.clone()).collect(),
            nodes.iter().map(|node| node.id.clone()).collect(),
        );
        // Of two primaries in one shard the later in this order counts: the other has been replaced.
        nodes.sort_by_key(|node| (!node.slots.is_empty(), node.epoch));
        let mut layout = Layout::new();
        for node in nodes.into_iter().filter(|node| node.is_primary) {
            let shard = self.shard_of(&node).await;
            layout.insert(shard, Primary { endpoint: node.endpoint, node_id: Some(node.id), slots: node.slots });
        }
        self.shards_of_nodes.retain(|id, _| layout.values().any(|primary| primary.node_id.as_ref() == Some(id)));
        Ok(layout)
    }

    async fn shard_of(&mut self, node: &Listed) -> String {
        if !self.shards_of_nodes.contains_key(&node.id)
            && self.ask(&node.endpoint, &["CLUSTER", "MYID"]).await.is_ok_and(|id| id.text() == node.id)
            && let Ok(shard) = self.ask(&node.endpoint, &["CLUSTER", "MYSHARDID"]).await
            && is_id(&shard.text())
        {
            self.shards_of_nodes.insert(node.id.clone(), shard.text().into_owned());
        }
        self.shards_of_nodes.get(&node.id).unwrap_or(&node.id).clone()
    }

    fn remember(&mut self, neighbours: Vec<Endpoint>, ids: Vec<String>) {
        let seeds = &self.source.seeds;
        self.clients.retain(|endpoint, _| neighbours.contains(endpoint) || seeds.iter().any(|seed| seed.endpoint == *endpoint));
        self.neighbours = neighbours;
        self.ids = ids;
    }

    /// A kept connection may have been closed meanwhile, as Sentinels do at a failover.
    async fn ask(&mut self, endpoint: &Endpoint, words: &[&str]) -> Result<Value, Trouble> {
        if let Some(client) = self.clients.get_mut(endpoint)
            && let Ok(reply) = ask(client, words).await
        {
            return Ok(reply);
        }
        self.clients.remove(endpoint);
        let mut client = self.source.connect(endpoint).await?;
        let reply = ask(&mut client, words).await?;
        self.clients.insert(endpoint.clone(), client);
        Ok(reply)
    }
}

fn alone(endpoint: Endpoint) -> Layout {
    Layout::from([(MAIN_SHARD.to_owned(), Primary { endpoint, node_id: None, slots: Vec::new() })])
}

impl Listed {
    /// `None` also for a failed node without slots, which has nothing to archive.
    fn parse(asked: &Endpoint, line: &str) -> Option<Listed> {
        let [id, address, flags, _, _, _, epoch, _, ref slots @ ..] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let has = |flag| flags.split(',').any(|other| other == flag);
        let (host, port) = address.split('@').next()?.rsplit_once(':')?;
        let range = |text: &&str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Some(first.parse().ok()?..usize::from(last.parse::<u16>().ok()?) + 1)
        };
        let slots: Vec<Range<usize>> = slots.iter().filter_map(range).collect();
        let is_gone = slots.is_empty() && ["fail", "noaddr", "handshake"].into_iter().any(has);
        let listed = Listed {
            id: id.to_owned(),
            endpoint: asked.neighbour(host, port)?,
            is_primary: has("master"),
            epoch: epoch.parse().ok()?,
            slots,
        };
        (is_id(id) && !is_gone).then_some(listed)
    }
}

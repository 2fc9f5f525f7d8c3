//! The periods and limits of a Sentinel, in milliseconds. SENTINEL DEBUG shows and changes them.

/// All in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Interval between INFO requests to healthy primaries and replicas.
    pub info_period: i64,
    /// Interval between PINGs, capped at a quarter of `down-after-milliseconds`.
    pub ping_period: i64,
    /// Interval for asking other Sentinels whether they also consider a primary down.
    pub ask_period: i64,
    /// Interval between hello messages.
    pub publish_period: i64,
    /// `down-after-milliseconds` and `failover-timeout` of a primary for which the configuration has none.
    pub default_down_after: i64,
    pub default_failover_timeout: i64,
    /// TILT begins when the time between two ticks is negative or exceeds this; it ends after `tilt_period`.
    pub tilt_trigger: i64,
    pub tilt_period: i64,
    /// A replica that does not follow the new primary after this time is left to be corrected later.
    pub slave_reconf_timeout: i64,
    /// Minimum age of a silent connection before it is closed and reopened.
    pub min_link_reconnect_period: i64,
    /// Longest wait for enough votes.
    pub election_timeout: i64,
    /// A script is killed after `script_max_runtime`. A retry runs after `script_retry_delay`, which doubles each time.
    pub script_max_runtime: i64,
    pub script_retry_delay: i64,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            info_period: 10_000,
            ping_period: 1000,
            ask_period: 1000,
            publish_period: 2000,
            default_down_after: 30_000,
            default_failover_timeout: 180_000,
            tilt_trigger: 2000,
            tilt_period: 30_000,
            slave_reconf_timeout: 10_000,
            min_link_reconnect_period: 15_000,
            election_timeout: 10_000,
            script_max_runtime: 60_000,
            script_retry_delay: 30_000,
        }
    }
}

type Field = fn(&mut Timing) -> &mut i64;

/// In the order in which SENTINEL DEBUG shows them.
pub(crate) const FIELDS: &[(&str, Field)] = &[
    ("INFO-PERIOD", |timing| &mut timing.info_period),
    ("PING-PERIOD", |timing| &mut timing.ping_period),
    ("ASK-PERIOD", |timing| &mut timing.ask_period),
    ("PUBLISH-PERIOD", |timing| &mut timing.publish_period),
    ("DEFAULT-DOWN-AFTER", |timing| &mut timing.default_down_after),
    ("DEFAULT-FAILOVER-TIMEOUT", |timing| &mut timing.default_failover_timeout),
    ("TILT-TRIGGER", |timing| &mut timing.tilt_trigger),
    ("TILT-PERIOD", |timing| &mut timing.tilt_period),
    ("SLAVE-RECONF-TIMEOUT", |timing| &mut timing.slave_reconf_timeout),
    ("MIN-LINK-RECONNECT-PERIOD", |timing| &mut timing.min_link_reconnect_period),
    ("ELECTION-TIMEOUT", |timing| &mut timing.election_timeout),
    ("SCRIPT-MAX-RUNTIME", |timing| &mut timing.script_max_runtime),
    ("SCRIPT-RETRY-DELAY", |timing| &mut timing.script_retry_delay),
];

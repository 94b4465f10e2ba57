//! Keepalive, as in grpc-go's server: a client that pings too often gets GOAWAY, and an idle client is pinged and
//! disconnected if it does not respond.

use std::time::Duration;

use super::config::Keepalive;

/// The number of too-frequent pings that are tolerated.
const MAX_STRIKES: u32 = 2;
/// The minimum ping interval for a client without streams, unless `permit_without_stream` is set.
const IDLE_PING_TIME: Duration = Duration::from_secs(2 * 60 * 60);

/// The keepalive state for the client's pings and the server's.
#[derive(Debug, Default)]
pub(crate) struct KeepaliveState {
    /// When the client's last ping came.
    last_ping: Option<Duration>,
    strikes: u32,
    /// Whether headers or data were sent since the client's last ping, which resets the count of too-frequent pings.
    sent_since_ping: bool,
    /// When the last bytes came from the client.
    last_read: Duration,
    /// When the server's outstanding ping was sent.
    pinged: Option<Duration>,
}

/// The action that the keepalive timer requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepaliveAction {
    None,
    Ping,
    Close,
}

impl KeepaliveState {
    #[inline]
    pub(super) fn on_read(&mut self, now: Duration) {
        self.last_read = now;
        self.pinged = None;
    }

    #[inline]
    pub(super) fn on_sent(&mut self) {
        self.sent_since_ping = true;
    }

    /// Records a ping from the client. Returns `false` if the client has sent too many pings too frequently.
    pub(super) fn on_ping(&mut self, now: Duration, has_streams: bool, config: &Keepalive) -> bool {
        let previous = self.last_ping.replace(now);
        if std::mem::take(&mut self.sent_since_ping) {
            self.strikes = 0;
            return true;
        }
        let distance = if has_streams || config.permit_without_stream {
            config.minimum_time
        } else {
            IDLE_PING_TIME
        };
        if previous.is_some_and(|previous| previous + distance > now) {
            self.strikes += 1;
        }
        self.strikes <= MAX_STRIKES
    }

    /// Runs the keepalive timer. May be called at [`deadline`](Self::deadline) or at any other time.
    pub(super) fn on_timer(&mut self, now: Duration, config: &Keepalive) -> KeepaliveAction {
        if now < self.deadline(config) {
            return KeepaliveAction::None;
        }
        if self.pinged.is_some() {
            return KeepaliveAction::Close;
        }
        self.pinged = Some(now);
        KeepaliveAction::Ping
    }

    /// When [`on_timer`](Self::on_timer) has something to do next.
    pub(super) fn deadline(&self, config: &Keepalive) -> Duration {
        match self.pinged {
            Some(pinged) => pinged.saturating_add(config.timeout),
            None => self.last_read.saturating_add(config.interval),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: Keepalive = Keepalive {
        minimum_time: Duration::from_secs(5),
        permit_without_stream: false,
        interval: Duration::from_secs(7200),
        timeout: Duration::from_secs(20),
    };

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn zero_interval_or_timeout_selects_defaults() {
        let zero = Duration::ZERO;
        let short = Duration::from_millis(1);
        let usual = Keepalive::default();
        assert_eq!(Keepalive::pinging(zero, at(20)), usual);
        assert_eq!(Keepalive::pinging(at(5), zero), usual);
        let often = Keepalive::pinging(short, short);
        assert_eq!((often.interval, often.timeout), (at(1), short));
    }

    #[test]
    fn pings_at_the_minimum_time_and_pings_between_responses_are_fine() {
        let mut state = KeepaliveState::default();
        assert!((0..100).all(|i| state.on_ping(at(5 * i), true, &CONFIG)));
        let mut state = KeepaliveState::default();
        assert!((0..100).all(|i| {
            state.on_sent();
            state.on_ping(at(i), true, &CONFIG)
        }));
        let mut state = KeepaliveState::default();
        assert!((0..2).all(|i| state.on_ping(at(i), true, &CONFIG)));
        state.on_sent();
        assert!(
            (2..5).all(|i| state.on_ping(at(i), true, &CONFIG)),
            "strikes are forgiven"
        );
        assert!(!state.on_ping(at(5), true, &CONFIG));
    }

    #[test]
    fn pings_without_streams_must_be_two_hours_apart() {
        let mut state = KeepaliveState::default();
        assert!((0..3).all(|i| state.on_ping(at(60 * i), false, &CONFIG)));
        assert!(!state.on_ping(at(180), false, &CONFIG));
        let permit = Keepalive {
            permit_without_stream: true,
            ..CONFIG
        };
        let mut state = KeepaliveState::default();
        assert!((0..10).all(|i| state.on_ping(at(60 * i), false, &permit)));
    }

    #[test]
    fn idle_client_is_pinged_then_closed() {
        let mut state = KeepaliveState::default();
        state.on_read(at(10));
        assert_eq!(state.on_timer(at(7209), &CONFIG), KeepaliveAction::None);
        assert_eq!(state.on_timer(at(7210), &CONFIG), KeepaliveAction::Ping);
        assert_eq!(state.on_timer(at(7229), &CONFIG), KeepaliveAction::None);
        state.on_read(at(7229));
        assert_eq!(state.on_timer(at(7230), &CONFIG), KeepaliveAction::None);
        assert_eq!(state.on_timer(at(14_429), &CONFIG), KeepaliveAction::Ping);
        assert_eq!(state.on_timer(at(14_449), &CONFIG), KeepaliveAction::Close);
    }
}

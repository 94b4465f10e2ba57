//! Collects all that the checks need. Every step has a deadline, and none needs a quorum to end.

use super::handshake::{Certificate, Handshake};
use super::hashes::Hashes;
use super::limits::{PREFIX_DEPTH, RESTART_REPORT_TIMEOUT, SAMPLE_INTERVAL_MIN, SAMPLES_MAX, TIMING_ROUNDS};
use super::metrics::Scrape;
use super::ports::Port;
use super::probe::{Access, Fact, Probe, Unknown, by};
use super::restart::RestartReport;
use super::settings::Settings;
use super::survey::{Member, Survey};
use super::text::clean;
use crate::online::commands::top::LOAD;
use crate::online::connect::read_file;
use futures_util::future::join_all;
use ringd_client::proto::{AuthStatusRequest, MemberListRequest};
use ringd_proto::ringdpb::{LoadRequest, LoadResponse};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};

#[derive(Clone, Copy)]
pub struct Plan {
    /// How long the metrics are sampled.
    pub duration: Duration,
    /// The timeout of each step.
    pub timeout: Duration,
    /// `None` skips the hashes.
    pub hash_timeout: Option<Duration>,
    pub expiry_warning: Duration,
}

impl Plan {
    fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    pub fn load_request(&self) -> LoadRequest {
        LoadRequest {
            duration_ms: self.duration.as_millis() as u32,
            depth: PREFIX_DEPTH,
            by_port: false,
        }
    }
}

pub struct Examination<'a> {
    pub plan: Plan,
    pub survey: &'a Survey,
    pub members: Vec<Observation<'a>>,
    pub has_authentication: Fact<bool>,
    pub hashes: Hashes,
    /// The certificates of `--cert`, and those of the given endpoints if no member was found, each with its place.
    pub certificates: Vec<(String, Certificate)>,
    /// The certificates of `--cacert`.
    pub authorities: Vec<Certificate>,
    /// The metrics of replicators and continuous backups, each with its URL.
    pub copies: Vec<(String, Fact<Scrape>)>,
}

/// What was observed of one member.
pub struct Observation<'a> {
    pub member: &'a Member,
    pub settings: Settings,
    /// In seconds.
    pub election_timeout: Fact<f64>,
    restart: Fact<RestartReport>,
    pub client_port: Port,
    pub peer_port: Port,
    /// The seconds by which a linearizable read is slower than a local one.
    pub confirmation: Fact<f64>,
    pub samples: Vec<Scrape>,
    pub load: Fact<LoadResponse>,
}

impl<'a> Examination<'a> {
    pub async fn run(access: &Access, survey: &'a Survey, plan: Plan) -> Examination<'a> {
        let mut members = join_all(
            survey
                .members
                .iter()
                .map(|member| Observation::begin(access, member, plan)),
        )
        .await;
        join_all(members.iter_mut().map(|member| member.scrape(access, plan.deadline()))).await;
        let (has_authentication, _) = tokio::join!(
            authentication_status(survey, plan),
            join_all(members.iter_mut().map(|member| member.sample(access, plan))),
        );
        join_all(members.iter_mut().map(|member| member.scrape(access, plan.deadline()))).await;
        // Hashing loads the members, so it follows the measurements.
        let hashes = match plan.hash_timeout {
            Some(timeout) => Hashes::fetch(survey, Instant::now() + timeout).await,
            None => Hashes::default(),
        };
        let own = certificates_in(&access.connector.tls.cert).into_iter();
        let mut certificates = Vec::from_iter(own.map(|certificate| ("--cert".to_string(), certificate)));
        let deadline = plan.deadline();
        for url in access.connector.endpoints.iter().filter(|_| members.is_empty()) {
            let origin = access.origin(url);
            if origin.uses_tls
                && let Ok(seen) = Handshake::observe(&origin, deadline).await
            {
                certificates.extend(seen.chain.into_iter().map(|certificate| (clean(url), certificate)));
            }
        }
        let copies = join_all(
            access
                .copy_urls
                .iter()
                .map(|url| scrape_copy(access, url, plan.deadline())),
        )
        .await;
        let authorities = certificates_in(&access.connector.tls.cacert);
        Examination {
            plan,
            survey,
            members,
            has_authentication,
            hashes,
            certificates,
            authorities,
            copies,
        }
    }
}

async fn scrape_copy(access: &Access, url: &str, deadline: Instant) -> (String, Fact<Scrape>) {
    // These processes serve no TLS, whatever the cluster does.
    let scheme = if url.contains("://") { "" } else { "http://" };
    let origin = access.origin(&format!("{scheme}{url}"));
    let scrape = async { Scrape::of_any_program(&origin, origin.connect(&access.connector).await?).await };
    (clean(url), by(deadline, scrape).await)
}

/// The connector has validated the file, if the flag is set.
fn certificates_in(path: &str) -> Vec<Certificate> {
    let pem = ringd_config::input::pem(&read_file(path).unwrap_or_default()).unwrap_or_default();
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .flatten()
        .filter_map(|der| Certificate::parse(&der))
        .collect()
}

/// Whether authentication is enabled. This read passes through the log, so repeating it also gives the members of an
/// idle cluster some syncs to measure.
async fn authentication_status(survey: &Survey, plan: Plan) -> Fact<bool> {
    let best = survey.best().ok_or(Unknown::new("no member responds"))?;
    let client = best.contact.client.with_require_leader(true);
    let deadline = plan.deadline();
    let mut status = by(deadline, client.call(AuthStatusRequest {})).await;
    for _ in 1..TIMING_ROUNDS {
        status = status.or(by(deadline, client.call(AuthStatusRequest {})).await);
    }
    match status {
        Ok(status) => Ok(status.enabled),
        Err(cause) if cause.is_denied() => Ok(true),
        Err(cause) => Err(cause),
    }
}

impl<'a> Observation<'a> {
    async fn begin(access: &Access, member: &'a Member, plan: Plan) -> Observation<'a> {
        let (settings, confirmation) = match &member.probe {
            Ok(probe) => tokio::join!(
                Settings::fetch(access, &probe.contact, plan.deadline()),
                time_confirmation(probe, plan.deadline()),
            ),
            Err(cause) => (Settings::default(), Err(cause.clone())),
        };
        let (client_port, peer_port) = tokio::join!(
            Port::for_clients(access, member, &settings, plan.deadline()),
            Port::for_peers(access, member, &settings, plan.deadline()),
        );
        let load = Err(Unknown::new("it does not respond"));
        let given = access.election_timeout.map(|timeout| timeout.as_secs_f64());
        let election_timeout = settings.election_timeout().or_else(|cause| given.ok_or(cause));
        Observation {
            member,
            election_timeout,
            restart: Err(Unknown::new("it does not respond")),
            settings,
            client_port,
            peer_port,
            confirmation,
            samples: Vec::new(),
            load,
        }
    }

    pub fn probe(&self) -> Fact<&'a Probe> {
        let member = self.member;
        member
            .probe
            .as_ref()
            .map_err(|_| Unknown::new(format!("it is {}", member.state().name())))
    }

    pub fn restart(&self) -> Fact<&RestartReport> {
        self.probe()?;
        self.restart.as_ref().map_err(Unknown::clone)
    }

    /// The first and the last sample.
    pub fn window(&self) -> Fact<(&Scrape, &Scrape)> {
        self.probe()?.metrics()?;
        match &self.samples[..] {
            [first, .., last] => Ok((first, last)),
            _ => Err(Unknown::new("its /metrics stopped responding")),
        }
    }

    async fn scrape(&mut self, access: &Access, deadline: Instant) {
        let Some(probe) = self.probe().ok().filter(|probe| probe.metrics().is_ok()) else {
            return;
        };
        let scrape = access.scrape(&probe.contact.origin, deadline).await.ok();
        self.samples
            .extend(scrape.filter(|scrape| scrape.member_id() == Some(probe.id)));
    }

    /// Measures the load, and takes the samples between the first and the last.
    async fn sample(&mut self, access: &Access, plan: Plan) {
        let Ok(probe) = self.probe() else { return };
        let end = Instant::now() + plan.duration;
        let interval = SAMPLE_INTERVAL_MIN.max(plan.duration / SAMPLES_MAX);
        let scraping = async {
            while Instant::now() + interval * 3 / 2 < end {
                tokio::time::sleep(interval).await;
                self.scrape(access, end).await;
            }
            sleep_until(end).await;
        };
        let request = plan.load_request();
        let measuring = by(
            end + plan.timeout,
            probe.contact.client.unary::<_, LoadResponse>(LOAD, &request),
        );
        let reporting = RestartReport::fetch(access, probe, Instant::now() + plan.timeout.max(RESTART_REPORT_TIMEOUT));
        let (load, restart, ()) = tokio::join!(measuring, reporting, scraping);
        self.restart = restart;
        self.load = load;
    }
}

/// Times the round trips between members as they are now. Their own metric is smoothed over minutes.
async fn time_confirmation(probe: &Probe, deadline: Instant) -> Fact<f64> {
    probe.confirmation.clone()?;
    let mut local = Duration::MAX;
    let mut confirmed = Duration::MAX;
    for round in 0..TIMING_ROUNDS {
        for (linearizable, fastest) in [(false, &mut local), (true, &mut confirmed)] {
            let began = Instant::now();
            match by(deadline, probe.contact.client.call(MemberListRequest { linearizable })).await {
                Ok(_) => *fastest = began.elapsed().min(*fastest),
                Err(cause) if round == 0 => return Err(cause),
                Err(_) => {}
            }
        }
    }
    Ok(confirmed.saturating_sub(local).as_secs_f64())
}

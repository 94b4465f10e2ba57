//! Runs attempts, such as dials, concurrently with staggered starts, and returns the first success.

use super::waits::Sleep;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// Runs attempts in their order, at most `in_flight_max` at once. The next one starts after `delay`, or as soon as one
/// fails. Returns the first success and drops the other attempts, or returns all errors.
pub(super) async fn first_ok<T, E, F: Future<Output = Result<T, E>>>(
    attempts: impl Iterator<Item = F>,
    delay: Duration,
    in_flight_max: usize,
) -> Result<T, Vec<E>> {
    let mut attempts = attempts.peekable();
    let mut errors = Vec::new();
    let mut in_flight: Vec<Pin<Box<F>>> = Vec::new();
    let mut next = Sleep::new(Duration::ZERO);
    poll_fn(|context| {
        loop {
            let mut at = 0;
            while let Some(attempt) = in_flight.get_mut(at) {
                match attempt.as_mut().poll(context) {
                    Poll::Ready(Ok(value)) => return Poll::Ready(Ok(value)),
                    Poll::Ready(Err(error)) => {
                        errors.push(error);
                        drop(in_flight.remove(at));
                        next = Sleep::new(Duration::ZERO);
                    }
                    Poll::Pending => at += 1,
                }
            }
            let has_more = attempts.peek().is_some();
            if !has_more && in_flight.is_empty() {
                return Poll::Ready(Err(std::mem::take(&mut errors)));
            }
            if !has_more || in_flight.len() >= in_flight_max || Pin::new(&mut next).poll(context).is_pending() {
                return Poll::Pending;
            }
            in_flight.extend(attempts.next().map(Box::pin));
            next = Sleep::new(delay);
        }
    })
    .await
}

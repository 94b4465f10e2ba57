//! Waits for the first of two futures.

use std::future::Future;
use std::pin::pin;
use std::task::Poll;

/// The output of the future that completed first.
pub enum Either<A, B> {
    Left(A),
    Right(B),
}

/// Returns the output of the first future to complete, preferring the left one, and drops the other.
pub async fn either<A, B>(left: impl Future<Output = A>, right: impl Future<Output = B>) -> Either<A, B> {
    let mut left = pin!(left);
    let mut right = pin!(right);
    std::future::poll_fn(|context| {
        if let Poll::Ready(value) = left.as_mut().poll(context) {
            return Poll::Ready(Either::Left(value));
        }
        right.as_mut().poll(context).map(Either::Right)
    })
    .await
}

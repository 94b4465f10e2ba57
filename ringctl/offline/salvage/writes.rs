//! Lists the operations of a request, in all branches of its transactions.

use ringd_proto::etcdserverpb::{Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest, request_op};

/// Everything that a request may write, and what that depends on.
#[derive(Default)]
pub(crate) struct PossibleWrites<'r> {
    pub puts: Vec<&'r PutRequest>,
    pub deletes: Vec<&'r DeleteRangeRequest>,
    pub compares: Vec<&'r Compare>,
    /// Whether a transaction reads at a given revision, and so fails if that is compacted or in the future.
    pub reads_revision: bool,
}

impl<'r> PossibleWrites<'r> {
    pub(super) fn of(request: &'r InternalRaftRequest) -> PossibleWrites<'r> {
        let mut writes = PossibleWrites::default();
        writes.puts.extend(&request.put);
        writes.deletes.extend(&request.delete_range);
        request.txn.iter().for_each(|txn| writes.add(txn));
        writes
    }

    /// Decoding has bounded the nesting, and with it the recursion.
    fn add(&mut self, txn: &'r TxnRequest) {
        self.compares.extend(&txn.compare);
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(request_op::Request::RequestPut(put)) => self.puts.push(put),
                Some(request_op::Request::RequestDeleteRange(delete)) => self.deletes.push(delete),
                Some(request_op::Request::RequestTxn(nested)) => self.add(nested),
                Some(request_op::Request::RequestRange(range)) => self.reads_revision |= range.revision != 0,
                None => {}
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.deletes.is_empty()
    }
}

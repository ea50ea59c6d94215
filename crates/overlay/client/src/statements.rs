//! Executes SQL statements that write.

use futures::TryStreamExt;
use overlay_columnar::encoding;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::Footer;
use overlay_transport::chunk_message::ChunkMessage;
use overlay_transport::statement_outcome::StatementOutcome;
use overlay_transport::tables::TableConnection;

use crate::Client;
use crate::tables::new_change_id;

const ENCODING: &str = "arrow_ipc";

impl Client {
    /// Executes a statement that writes, exactly once. After a failover it is repeated with the same change id, which
    /// is generated unless `spec` has one.
    ///
    /// # Errors
    /// `OUTCOME_UNKNOWN` if the statement may have been applied. After any other error nothing was changed.
    pub async fn execute(&self, spec: QuerySpec) -> Result<(StatementOutcome, Footer), Failure> {
        let mut spec = QuerySpec { encoding: ENCODING, cancel_on_disconnect: true, ..spec };
        let request = spec.write.get_or_insert_default();
        if request.change == 0 {
            request.change = new_change_id()?.0;
        }
        self.write(find_leader, |_| self.execute_once(&spec)).await
    }

    async fn execute_once(&self, spec: &QuerySpec) -> Result<(StatementOutcome, Footer), Failure> {
        let lost = || Failure::new(Reason::OutcomeUnknown, "the result of the statement was lost");
        let (_, messages) = self.node().submit_and_stream(spec.clone(), &self.id).await?;
        let messages: Result<Vec<ChunkMessage>, Failure> = messages.try_collect().await;
        let messages =
            messages.map_err(|failure| if failure.kind == FailureKind::NotFound { lost() } else { failure })?;
        let decode = |message: &ChunkMessage| {
            let data = Some(&message.data).filter(|data| data.checksum() == message.checksum)?.to_contiguous();
            let batches = encoding::by_name(ENCODING)?.decode(&data, &message.chunks, &StatementOutcome::schema());
            batches.ok()?.iter().find_map(StatementOutcome::from_batch)
        };
        let footer = messages.last().and_then(|message| message.footer.clone());
        messages.iter().find_map(decode).zip(footer).ok_or_else(lost)
    }
}

/// Fails unless the node leads. If connecting fails here, the statement was certainly not applied.
async fn find_leader(tables: &TableConnection) -> Result<(), Failure> {
    match tables.offer(&[]).await {
        // The statement's own rejection names the role that it needs.
        Err(failure) if failure.reason != Some(Reason::Forbidden) => Err(failure),
        _ => Ok(()),
    }
}

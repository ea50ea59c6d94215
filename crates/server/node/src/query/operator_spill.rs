//! Provides the files to which the sorts, groupings and views of one statement spill.
//!
//! A file is written and read in blocks whose checksums stay in memory, so a damaged file causes an error and never a
//! wrong or missing row. All calls block, which SQL threads may do.

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use datafusion::error::Result;
use datafusion::execution::spill_file::{SpillFile, SpillWriter, TempFileFactory};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use overlay_columnar::encoding::checksum;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_delivery::spill::SpillFile as _;
use overlay_engine::execution::spill::{BlockFile, BlockFiles};
use overlay_results::spill_files::{DiskSpillFile, SpillDirectory, write_error_reason};
use overlay_scheduler::meter::{Meter, Usage};
use parking_lot::Mutex;

/// The size of a block. A merge holds one for each of its files, outside the memory limit.
const BLOCK_BYTES: usize = 128 << 10;

/// Creates the spill files of one statement. Clones share their failure.
#[derive(Clone)]
pub struct OperatorSpill {
    directory: Arc<SpillDirectory>,
    query: QueryId,
    meter: Arc<Meter>,
    failure: Arc<OnceLock<Failure>>,
}

impl OperatorSpill {
    /// Creates files in `directory`. `meter` is charged for each byte written as for a byte sent.
    pub fn new(directory: &Arc<SpillDirectory>, query: QueryId, meter: &Arc<Meter>) -> OperatorSpill {
        OperatorSpill { directory: Arc::clone(directory), query, meter: Arc::clone(meter), failure: Arc::default() }
    }

    /// Returns the first failure of any file. The plan's own error has lost the reason code.
    pub fn failure(&self) -> Option<Failure> {
        self.failure.get().cloned()
    }

    /// Returns the source of files for our own operators.
    pub fn block_files(&self) -> BlockFiles {
        let files = self.clone();
        BlockFiles(Box::new(move || -> Box<dyn BlockFile> { Box::new(files.new_file()) }))
    }

    fn new_file(&self) -> OperatorSpillFile {
        OperatorSpillFile { files: self.clone(), file: self.directory.new_file(self.query), blocks: Arc::default() }
    }

    fn fail(&self, reason: Reason, message: String) -> io::Error {
        self.failure.get_or_init(|| Failure::new(reason, message.clone()));
        io::Error::other(message)
    }
}

impl TempFileFactory for OperatorSpill {
    fn create_temp_file(&self, _: &str) -> Result<Arc<dyn SpillFile>> {
        Ok(Arc::new(self.new_file()))
    }
}

/// A file that is removed when its last clone is dropped.
#[derive(Clone)]
struct OperatorSpillFile {
    files: OperatorSpill,
    file: Arc<DiskSpillFile>,
    blocks: Arc<Mutex<Vec<Block>>>,
}

#[derive(Clone, Copy)]
struct Block {
    offset: u64,
    bytes: usize,
    checksum: u64,
}

impl OperatorSpillFile {
    fn append(&self, content: &[u8]) -> io::Result<()> {
        let OperatorSpill { directory, meter, .. } = &self.files;
        let Some(offset) = self.file.reserve(content.len() as u64) else {
            let message = format!(
                "the running statements need more than {} bytes of disk to spill (limits.spill_bytes_max); raise the \
                 limit, or select fewer rows or columns",
                directory.budget().bytes_max()
            );
            return Err(self.files.fail(Reason::SpillFull, message));
        };
        self.file.append(content).map_err(|error| {
            let message = format!("cannot spill to state_dir: {error}; check the disk's free space and permissions");
            self.files.fail(write_error_reason(&error), message)
        })?;
        meter.add(Usage { bytes_sent: content.len() as u64, ..Usage::default() });
        self.blocks.lock().push(Block { offset, bytes: content.len(), checksum: checksum(content) });
        Ok(())
    }

    fn read(&self, block: Block) -> io::Result<Bytes> {
        let problem = match self.file.read(block.offset, block.bytes) {
            Ok(content) if checksum(&content) == block.checksum => return Ok(content.into()),
            Ok(_) => "checksum mismatch".to_owned(),
            Err(error) => error.to_string(),
        };
        let message = format!("cannot read spilled rows from state_dir: {problem}; check the disk and try again");
        Err(self.files.fail(Reason::SpillCorrupt, message))
    }
}

impl BlockFile for OperatorSpillFile {
    fn append_block(&self, content: &[u8]) -> io::Result<usize> {
        self.append(content)?;
        Ok(self.blocks.lock().len() - 1)
    }

    fn read_block(&self, number: usize) -> io::Result<Bytes> {
        let block = self.blocks.lock()[number];
        self.read(block)
    }
}

impl SpillFile for OperatorSpillFile {
    fn size(&self) -> Option<u64> {
        Some(self.blocks.lock().last().map_or(0, |block| block.offset + block.bytes as u64))
    }

    fn read_stream(&self) -> Result<BoxStream<'static, Result<Bytes>>> {
        let file = self.clone();
        let blocks = self.blocks.lock().clone();
        Ok(stream::iter(blocks).map(move |block| Ok(file.read(block)?)).boxed())
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(BlockWriter { file: self.clone(), block: Vec::with_capacity(BLOCK_BYTES) }))
    }
}

struct BlockWriter {
    file: OperatorSpillFile,
    block: Vec<u8>,
}

impl Write for BlockWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_BYTES {
            self.file.append(&self.block)?;
            self.block.clear();
        }
        let count = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Does nothing, because sorts and groupings read a file only after they have finished it.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SpillWriter for BlockWriter {
    fn finish(&mut self) -> Result<()> {
        Ok(self.file.append(&std::mem::take(&mut self.block))?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use futures::TryStreamExt;
    use overlay_storage::disk::{Disk, FileChange};
    use tokio::runtime::Handle;

    use super::*;

    const BYTES_MAX: usize = 2 * BLOCK_BYTES + 5;

    fn open(dir: &Path, disk: &Disk) -> OperatorSpill {
        let directory = SpillDirectory::open(dir.to_owned(), BYTES_MAX as u64, Handle::current(), disk).unwrap();
        OperatorSpill::new(&Arc::new(directory), QueryId(1), &Arc::default())
    }

    fn write(files: &OperatorSpill, content: &[u8]) -> Result<Arc<dyn SpillFile>> {
        let file = files.create_temp_file("")?;
        let mut writer = file.open_writer()?;
        writer.write_all(content)?;
        writer.finish().map(|()| file)
    }

    #[tokio::test]
    async fn charges_written_bytes_up_to_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let files = open(dir.path(), &Disk::default());
        let file = write(&files, &vec![7; BYTES_MAX]).unwrap();
        assert!(write(&files, &[7]).is_err());
        assert_eq!(files.failure().unwrap().reason, Some(Reason::SpillFull));
        assert_eq!(files.meter.take().bytes_sent, BYTES_MAX as u64);
        drop(file);
        assert!(write(&files, &[7]).is_ok());
    }

    #[tokio::test]
    async fn reports_a_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::gated(|change, _| match change {
            FileChange::Write => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        });
        let files = open(dir.path(), &disk);
        assert!(write(&files, &[7]).is_err());
        assert_eq!((files.failure().unwrap().reason, files.directory.budget().bytes()), (Some(Reason::SpillFull), 0));
    }

    #[tokio::test]
    async fn detects_changed_and_truncated_files() {
        let content: Vec<u8> = (0..BYTES_MAX).map(|index| (index % 251) as u8).collect();
        for damaged in [&content[..BLOCK_BYTES], &vec![0; BYTES_MAX]] {
            let dir = tempfile::tempdir().unwrap();
            let files = open(dir.path(), &Disk::default());
            let file = write(&files, &content).unwrap();
            let read = || file.read_stream().unwrap().try_collect::<Vec<Bytes>>();
            assert_eq!(read().await.unwrap().concat(), content);
            fs::write(fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path(), damaged).unwrap();
            assert!(read().await.is_err());
            assert_eq!(files.failure().unwrap().reason, Some(Reason::SpillCorrupt));
        }
    }
}

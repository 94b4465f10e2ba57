//! The job on glommio: its buffers for O_DIRECT, its readers and writers for sockets.

use crate::commit::GroupCommit;
use crate::job::{self, DURABLE, Job, REQUEST_BYTES, RING_ENTRIES};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use glommio::io::{DmaFile, OpenOptions};
use glommio::net::{TcpListener, TcpStream};
use glommio::{GlommioError, LocalExecutorBuilder, Placement, spawn_local};
use std::error::Error;
use std::io;
use std::rc::Rc;

pub fn serve(job: &Job) -> Result<(), Box<dyn Error>> {
    // CPU affinity is already set for the whole process.
    let executor = LocalExecutorBuilder::new(Placement::Unbound).ring_depth(RING_ENTRIES as usize);
    Ok(executor.make()?.run(accept(job))?)
}

async fn accept(job: &Job) -> Result<(), GlommioError<()>> {
    let mut options = OpenOptions::new();
    let file = options.write(true).custom_flags(DURABLE).dma_open(job.path()).await?;
    let commits = GroupCommit::new(!job.no_write);
    spawn_local(write(file, commits.clone())).detach();
    let listener = TcpListener::bind(job.listen)?;
    job::announce(listener.local_addr()?);
    loop {
        let stream = listener.accept().await?;
        stream.set_nodelay(true)?;
        spawn_local(converse(stream, commits.clone())).detach();
    }
}

async fn converse(mut stream: TcpStream, commits: Rc<GroupCommit>) -> io::Result<()> {
    let mut request = [0; REQUEST_BYTES];
    loop {
        stream.read_exact(&mut request).await?;
        stream.write_all(&commits.answer(&request).await).await?;
    }
}

async fn write(file: DmaFile, commits: Rc<GroupCommit>) {
    loop {
        let write = commits.next_write().await;
        let mut buffer = file.alloc_dma_buffer(write.length());
        buffer.as_bytes_mut().fill(0);
        write.fill(buffer.as_bytes_mut());
        match file.write_at(buffer, write.offset()).await {
            Ok(written) if written == write.length() => write.end(),
            Ok(written) => job::exit_on_write_error(format_args!("only {written} bytes")),
            Err(error) => job::exit_on_write_error(error),
        }
    }
}

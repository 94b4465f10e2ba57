//! The job on compio.

use crate::commit::GroupCommit;
use crate::job::{self, DURABLE, Job, REQUEST_BYTES, RING_ENTRIES};
use compio::BufResult;
use compio::buf::IoBuf;
use compio::driver::ProactorBuilder;
use compio::fs::{File, OpenOptions};
use compio::io::{AsyncReadExt, AsyncWriteAtExt, AsyncWriteExt};
use compio::net::{TcpListener, TcpStream};
use compio::runtime::{Runtime, spawn};
use std::error::Error;
use std::io;
use std::rc::Rc;

pub fn serve(job: &Job) -> Result<(), Box<dyn Error>> {
    let mut proactor = ProactorBuilder::new();
    proactor.capacity(RING_ENTRIES);
    let runtime = Runtime::builder().with_proactor(proactor).build()?;
    Ok(runtime.block_on(accept(job))?)
}

async fn accept(job: &Job) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .custom_flags(DURABLE)
        .open(job.path())
        .await?;
    let commits = GroupCommit::new(!job.no_write);
    spawn(write(file, commits.clone())).detach();
    let listener = TcpListener::bind(job.listen).await?;
    job::announce(listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        spawn(converse(stream, commits.clone())).detach();
    }
}

async fn converse(mut stream: TcpStream, commits: Rc<GroupCommit>) -> io::Result<()> {
    let mut request = [0; REQUEST_BYTES];
    let mut result;
    loop {
        BufResult(result, request) = stream.read_exact(request).await;
        result?;
        stream.write_all(commits.answer(&request).await).await.0?;
    }
}

async fn write(mut file: File, commits: Rc<GroupCommit>) {
    loop {
        let write = commits.next_write().await;
        let (bytes, part) = write.aligned();
        match file.write_all_at(bytes.slice(part), write.offset()).await {
            BufResult(Ok(()), _) => write.end(),
            BufResult(Err(error), _) => job::exit_on_write_error(error),
        }
    }
}

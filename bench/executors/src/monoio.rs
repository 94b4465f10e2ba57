//! The job on monoio.

use crate::commit::GroupCommit;
use crate::job::{self, ANSWER_BYTES, Job, REQUEST_BYTES, RING_ENTRIES};
use monoio::buf::IoBuf;
use monoio::fs::File;
use monoio::io::{AsyncReadRentExt, AsyncWriteRentExt};
use monoio::net::{TcpListener, TcpStream};
use monoio::{IoUringDriver, RuntimeBuilder};
use std::error::Error;
use std::io;
use std::rc::Rc;

pub fn serve(job: &Job) -> Result<(), Box<dyn Error>> {
    let builder = RuntimeBuilder::<IoUringDriver>::new().with_entries(RING_ENTRIES);
    Ok(builder.build()?.block_on(accept(job))?)
}

async fn accept(job: &Job) -> io::Result<()> {
    let commits = GroupCommit::new(!job.no_write);
    monoio::spawn(write(File::from_std(job.open_file()?)?, commits.clone()));
    let listener = TcpListener::bind(job.listen)?;
    job::announce(listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        monoio::spawn(converse(stream, commits.clone()));
    }
}

async fn converse(mut stream: TcpStream, commits: Rc<GroupCommit>) -> io::Result<()> {
    let (mut request, mut answer) = (Box::new([0; REQUEST_BYTES]), Box::new([0; ANSWER_BYTES]));
    let mut result;
    loop {
        (result, request) = stream.read_exact(request).await;
        result?;
        *answer = commits.answer(&request).await;
        (result, answer) = stream.write_all(answer).await;
        result?;
    }
}

async fn write(file: File, commits: Rc<GroupCommit>) {
    loop {
        let write = commits.next_write().await;
        let (bytes, part) = write.aligned();
        match file.write_all_at(bytes.slice(part), write.offset()).await {
            (Ok(()), _) => write.end(),
            (Err(error), _) => job::exit_on_write_error(error),
        }
    }
}

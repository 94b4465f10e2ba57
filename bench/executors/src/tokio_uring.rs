//! The job on tokio-uring.

use crate::commit::GroupCommit;
use crate::job::{self, ANSWER_BYTES, Job, REQUEST_BYTES, RING_ENTRIES};
use std::error::Error;
use std::io;
use std::rc::Rc;
use tokio_uring::buf::BoundedBuf;
use tokio_uring::fs::File;
use tokio_uring::net::{TcpListener, TcpStream};

pub fn serve(job: &Job) -> Result<(), Box<dyn Error>> {
    Ok(tokio_uring::builder().entries(RING_ENTRIES).start(accept(job))?)
}

async fn accept(job: &Job) -> io::Result<()> {
    let commits = GroupCommit::new(!job.no_write);
    tokio_uring::spawn(write(File::from_std(job.open_file()?), commits.clone()));
    let listener = TcpListener::bind(job.listen)?;
    job::announce(listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio_uring::spawn(converse(stream, commits.clone()));
    }
}

async fn converse(stream: TcpStream, commits: Rc<GroupCommit>) -> io::Result<()> {
    let (mut request, mut answer) = (vec![0; REQUEST_BYTES], vec![0; ANSWER_BYTES]);
    let mut result;
    loop {
        request = read_exact(&stream, request).await?;
        let whole = request.first_chunk().expect("as long as a request");
        answer.copy_from_slice(&commits.answer(whole).await);
        (result, answer) = stream.write_all(answer).await;
        result?;
    }
}

/// Reads until the buffer is full; tokio-uring's sockets have no `read_exact`.
async fn read_exact(stream: &TcpStream, mut buffer: Vec<u8>) -> io::Result<Vec<u8>> {
    let mut filled = 0;
    while filled < buffer.len() {
        let (read, rest) = stream.read(buffer.slice(filled..)).await;
        buffer = rest.into_inner();
        match read? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            more => filled += more,
        }
    }
    Ok(buffer)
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

//! The archive for a bug report.

mod charts;
mod live;
mod page;
mod space;

pub use live::{Dashboard, stored_page};
pub(crate) use space::Space;

use super::examination::Examination;
use super::overview::Overview;
use super::report::Report;
use flate2::{Compression, write::GzEncoder};
use ringctl_online::failure::{Failure, Result, exit};
use ringctl_online::load::{LoadReport, SortOrder};
use ringctl_online::metrics::now;
use ringctl_output::stderr_line;
use ringctl_output::{output_file, temporary};
use serde_json::{Value, json};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf, absolute};

const FOLDER: &str = "ringd-bundle";

pub(crate) struct Bundle<'a> {
    path: &'a Path,
    destination: Destination,
}

enum Destination {
    /// A pipe or a device, such as the standard output.
    Stream(File),
    /// The path of a regular file, which is created anew.
    File(PathBuf),
}

impl Destination {
    fn of(path: &Path) -> io::Result<Destination> {
        let path = match path.metadata() {
            Ok(found) if !found.is_file() => return File::options().write(true).open(path).map(Destination::Stream),
            // A link is followed, because it may be /dev/stdout.
            Ok(_) => path.canonicalize()?,
            Err(_) => absolute(path)?,
        };
        temporary::file_in(&path.with_file_name(""))?;
        Ok(Destination::File(path))
    }

    fn open(&self) -> io::Result<File> {
        match self {
            Destination::Stream(stream) => stream.try_clone(),
            Destination::File(path) => output_file::create_private(path),
        }
    }
}

fn failure(path: &Path, error: io::Error) -> Failure {
    Failure::new(
        exit::IO,
        format!("failed to write the bundle {}: {error}", path.display()),
    )
}

/// Whether a file that begins with `start` is an earlier bundle. A tar archive begins with the name of its first file.
fn is_bundle(start: &[u8]) -> bool {
    let mut name = [0; FOLDER.len()];
    io::Read::read_exact(&mut flate2::read::GzDecoder::new(start), &mut name).is_ok() && name == FOLDER.as_bytes()
}

impl<'a> Bundle<'a> {
    /// Checks the path, so that a wrong one fails before the examination. An earlier bundle stays until there is a new
    /// one.
    pub(super) fn create(path: &'a Path) -> Result<Bundle<'a>> {
        if output_file::existing(path).is_some_and(|(start, _)| !is_bundle(&start)) {
            let cause = "it exists and is not a bundle; name another file";
            return Err(failure(path, io::Error::other(cause)));
        }
        let destination = Destination::of(path).map_err(|error| failure(path, error))?;
        Ok(Bundle { path, destination })
    }

    pub(super) fn write(&self, exam: &Examination, report: &Report, space: &Space) -> Result {
        self.archive(exam, report, space)
            .map_err(|error| failure(self.path, error))?;
        stderr_line!(
            "Wrote {}. Unpack it with `tar xzf`, and open {FOLDER}/index.html.",
            self.path.display()
        );
        Ok(())
    }

    fn archive(&self, exam: &Examination, report: &Report, space: &Space) -> io::Result<()> {
        let mut archive = tar::Builder::new(GzEncoder::new(self.destination.open()?, Compression::default()));
        let mut add = |name: &str, content: &str| {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(now() as u64);
            archive.append_data(&mut header, format!("{FOLDER}/{name}"), content.as_bytes())
        };
        let pretty = |value: Value| format!("{value:#}\n");
        let overview = Overview::new(exam.cluster_probe);
        let mut load = LoadReport::new(exam.plan.load_request());
        let mut versions = format!("ringctl {}\n", env!("CARGO_PKG_VERSION"));
        // Paths have IDs, because a name can be anything.
        for (seen, member) in exam.members.iter().zip(&overview.members) {
            versions += &format!("{} on {}\n", member.cells()[1], member.name);
            load.add(
                &member.name,
                seen.load.clone().map_err(|cause| Failure::error(cause.to_string())),
            );
            add(
                &format!("members/{}/settings.json", member.id),
                &pretty(json!(seen.settings)),
            )?;
            for sample in &seen.samples {
                add(
                    &format!("members/{}/metrics-{:.3}.txt", member.id, sample.received),
                    &sample.text,
                )?;
            }
        }
        add("index.html", &page::render(exam, &overview, report, &load, space))?;
        add("findings.txt", &report.text())?;
        add("findings.json", &pretty(json!(report)))?;
        add("status.txt", &overview.text())?;
        add("status.json", &pretty(json!(overview)))?;
        add("versions.txt", &versions)?;
        add("load.json", &pretty(load.json(SortOrder::Calls)))?;
        add("space.json", &pretty(space.json()))?;
        archive.into_inner()?.finish().map(drop)
    }
}

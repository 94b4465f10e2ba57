//! A backup target in memory that is slow, replaces no object, and fails before or after an operation has taken effect.

use crate::BackupTarget;
use crate::target::{Archived, Page, PageRequest, Storage, Upload};
use async_trait::async_trait;
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// Pages are small, so that most listings have several.
const PAGE_OBJECTS: usize = 50;

type Objects = BTreeMap<String, Bytes>;

#[derive(Clone)]
pub(crate) struct ModelStorage(Arc<Mutex<Contents>>);

struct Contents {
    objects: Objects,
    /// `None` for a target without delays and faults.
    random: Option<StdRng>,
    failure_rate: f64,
    /// For how long an object cannot be deleted, and when each was written.
    lock: Duration,
    written: BTreeMap<String, Instant>,
    /// The number of further writes and deletions before one that never returns, and whether that takes effect.
    hang: Option<(usize, bool)>,
    /// The number of names in all listings so far.
    listed: usize,
    archived: BTreeSet<String>,
}

struct ModelUpload {
    storage: ModelStorage,
    path: String,
    bytes: Vec<u8>,
}

impl ModelStorage {
    pub(super) fn new(objects: Objects, random: Option<StdRng>) -> ModelStorage {
        ModelStorage(Arc::new(Mutex::new(Contents {
            objects,
            random,
            failure_rate: 0.0,
            lock: Duration::ZERO,
            written: BTreeMap::new(),
            hang: None,
            listed: 0,
            archived: BTreeSet::new(),
        })))
    }

    pub(super) fn location(&self) -> BackupTarget {
        BackupTarget::new("model", Arc::new(self.clone()))
    }

    /// The target as it is now. No simulated time passes while it is read.
    pub(super) fn frozen(&self) -> BackupTarget {
        let contents = self.0.lock().unwrap();
        let frozen = ModelStorage::new(contents.objects.clone(), None);
        frozen.0.lock().unwrap().archived.clone_from(&contents.archived);
        frozen.location()
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.0.lock().unwrap().objects.keys().cloned().collect()
    }

    pub(super) fn take_listed(&self) -> usize {
        std::mem::take(&mut self.0.lock().unwrap().listed)
    }

    /// Makes present objects unreadable, as a lifecycle rule does.
    pub(super) fn archive(&self, is_selected: impl Fn(&str) -> bool) {
        let selected = self.paths().into_iter().filter(|path| is_selected(path)).collect();
        self.0.lock().unwrap().archived = selected;
    }

    pub(super) fn set_failure_rate(&self, rate: f64) {
        self.0.lock().unwrap().failure_rate = rate;
    }

    pub(super) fn lock_for(&self, lock: Duration) {
        self.0.lock().unwrap().lock = lock;
    }

    pub(super) fn hang_after(&self, changes: usize, takes_effect: bool) {
        self.0.lock().unwrap().hang = Some((changes, takes_effect));
    }

    pub(super) fn is_hanging(&self) -> bool {
        self.0.lock().unwrap().hang.is_none()
    }

    /// Changes a byte in every full backup.
    pub(super) fn corrupt_full_backups(&self) {
        let objects = &mut self.0.lock().unwrap().objects;
        for (_, bytes) in objects.iter_mut().filter(|(path, _)| path.ends_with(".full")) {
            let mut changed = bytes.to_vec();
            changed[bytes.len() - 20] ^= 1;
            *bytes = changed.into();
        }
    }

    /// Runs a write or a deletion, unless it `is_refused`.
    async fn change(&self, is_refused: bool, operation: impl FnOnce(&mut Objects) -> Option<()>) -> io::Result<()> {
        if is_refused {
            self.operate(|_| Some(())).await?;
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let hang = self.0.lock().unwrap().hang.take_if(|(left, _)| *left == 0);
        if let Some((_, takes_effect)) = hang {
            if takes_effect {
                operation(&mut self.0.lock().unwrap().objects);
            }
            return std::future::pending().await;
        }
        self.0.lock().unwrap().hang.iter_mut().for_each(|(left, _)| *left -= 1);
        self.operate(operation).await
    }

    async fn operate<T>(&self, operation: impl FnOnce(&mut Objects) -> Option<T>) -> io::Result<T> {
        let fault = {
            let contents = &mut *self.0.lock().unwrap();
            let rate = contents.failure_rate;
            let draw = |random: &mut StdRng| (random.random_range(1..100), random.random_bool(rate), random.random());
            contents.random.as_mut().map(draw)
        };
        if let Some((delay, fails, takes_effect)) = fault {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            if fails {
                if takes_effect {
                    operation(&mut self.0.lock().unwrap().objects);
                }
                return Err(io::Error::other("injected failure"));
            }
        }
        operation(&mut self.0.lock().unwrap().objects).ok_or(io::ErrorKind::NotFound.into())
    }
}

#[async_trait]
impl Storage for ModelStorage {
    async fn folders(&self) -> io::Result<Vec<String>> {
        self.operate(|objects| {
            let folders = objects.keys().filter_map(|path| Some(path.split_once('/')?.0));
            Some(BTreeSet::from_iter(folders).into_iter().map(String::from).collect())
        })
        .await
    }

    async fn list(&self, request: &PageRequest) -> io::Result<Page> {
        let folder = &request.folder;
        let prefix = format!("{folder}/{}", request.start);
        let page = self.operate(|objects| {
            let listed = objects
                .range(prefix.clone()..)
                .take_while(|(path, _)| path.starts_with(&prefix));
            let listed = listed.filter(|(path, _)| !path[folder.len() + 1..].contains('/'));
            let mut listed = listed.filter(|(path, _)| request.token.as_ref() < Some(path));
            let page = listed.by_ref().take(request.limit.min(PAGE_OBJECTS));
            let objects = Vec::from_iter(page.map(|(path, bytes)| (path.clone(), bytes.len() as u64)));
            let next = listed.next().and(objects.last()).map(|(path, _)| path.clone());
            Some(Page { objects, next })
        });
        let page = page.await?;
        self.0.lock().unwrap().listed += page.objects.len();
        Ok(page)
    }

    async fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let bytes = self.operate(|objects| objects.get(path).cloned()).await?;
        if self.0.lock().unwrap().archived.contains(path) {
            return Err(io::Error::other(Archived));
        }
        Ok(range.map_or(bytes.clone(), |range| {
            bytes.slice(range.start as usize..range.end as usize)
        }))
    }

    async fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        let exists = self.0.lock().unwrap().objects.contains_key(path);
        self.0.lock().unwrap().written.insert(path.to_string(), Instant::now());
        let insert = |objects: &mut Objects| {
            objects.insert(path.to_string(), bytes);
            Some(())
        };
        self.change(exists, insert).await
    }

    async fn upload(&self, path: &str) -> io::Result<Box<dyn Upload>> {
        Ok(Box::new(ModelUpload {
            storage: self.clone(),
            path: path.to_string(),
            bytes: Vec::new(),
        }))
    }

    async fn delete(&self, path: &str) -> io::Result<()> {
        let is_locked = {
            let contents = self.0.lock().unwrap();
            (contents.written.get(path)).is_some_and(|written| written.elapsed() < contents.lock)
        };
        self.change(is_locked, |objects| objects.remove(path).map(drop)).await
    }
}

#[async_trait]
impl Upload for ModelUpload {
    async fn append(mut self: Box<Self>, bytes: Bytes) -> io::Result<Box<dyn Upload>> {
        self.bytes.extend_from_slice(&bytes);
        Ok(self)
    }

    async fn finish(self: Box<Self>) -> io::Result<()> {
        self.storage.write(&self.path, self.bytes.into()).await
    }
}

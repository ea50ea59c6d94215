//! Downloads AirNow's hourly files, which [`overlay_air_quality::feeds::airnow`] combines.
//!
//! Hours are counted from 1970, in UTC.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;
use bytes::Bytes;
use overlay_air_quality::feeds::airnow::{FILES, has_hour, merge, path_of, revision_problem};
use overlay_air_quality::feeds::rows::concat;
use overlay_import::ImportSpec;
use reqwest::header::HeaderValue;

use super::download::{Download, Downloader, Request};
use super::{FeedError, rows};

/// The directory that has the files below `YYYY/YYYYMMDD/`.
pub const BASE_URL: &str = "https://files.airnowtech.org/airnow";
/// The latest hours, which need not have been published yet.
pub const UNPUBLISHED_HOURS: i64 = 3;

/// The imported hours, whose files are downloaded again only if they have changed.
#[derive(Default)]
pub(crate) struct KnownHours(BTreeMap<i64, KnownHour>);

struct KnownHour {
    etags: [Option<HeaderValue>; 2],
    has_readings: bool,
}

/// The state of an hour on the server.
pub(crate) enum Hour {
    Changed(Box<Revision>),
    Unchanged { has_readings: bool },
}

/// The present files of an hour.
#[derive(Default)]
pub struct Revision {
    hour: i64,
    files: [Option<RecordBatch>; 2],
    etags: [Option<HeaderValue>; 2],
    /// The reason why the sites have no coordinates, if their file is damaged.
    pub warning: Option<String>,
}

impl KnownHours {
    /// Downloads an hour, unless it is known and neither file has changed. Fails like [`Revision::fetch`].
    pub async fn fetch(&self, downloader: &Downloader, hour: i64) -> Result<Hour, FeedError> {
        let mut downloads = [Download::Unchanged, Download::Unchanged];
        if let Some(known) = self.0.get(&hour) {
            for (file, etag) in known.etags.iter().enumerate() {
                downloads[file] = download(downloader, hour, file, etag.as_ref()).await?;
            }
            if !downloads.iter().any(|download| matches!(download, Download::File { .. })) {
                return Ok(Hour::Unchanged { has_readings: known.has_readings });
            }
        }
        for (file, response) in downloads.iter_mut().enumerate() {
            if matches!(response, Download::Unchanged) {
                *response = download(downloader, hour, file, None).await?;
            }
        }
        let revision = Revision::parse(downloads, hour, &ImportSpec::default()).await?;
        Ok(Hour::Changed(Box::new(revision)))
    }

    /// Records that a revision is stored, or that it has no readings in the area.
    pub fn insert(&mut self, revision: &Revision, has_readings: bool) {
        self.0.insert(revision.hour, KnownHour { etags: revision.etags.clone(), has_readings });
    }

    /// Drops the hours before `first`.
    pub fn forget_before(&mut self, first: i64) {
        self.0.retain(|hour, _| *hour >= first);
    }
}

impl Revision {
    /// Downloads and parses the files of an hour.
    ///
    /// # Errors
    /// [`FeedError::Missing`] and [`FeedError::Malformed`] concern only this hour, and need not hold up others.
    pub async fn fetch(downloader: &Downloader, hour: i64, spec: &ImportSpec) -> Result<Revision, FeedError> {
        let downloads = tokio::try_join!(download(downloader, hour, 0, None), download(downloader, hour, 1, None))?;
        Revision::parse(downloads.into(), hour, spec).await
    }

    /// Returns the rows to write, given the result of [`overlay_air_quality::feeds::airnow::withdrawal_query`].
    ///
    /// # Errors
    /// [`FeedError::Malformed`] if the files seem to be incomplete.
    pub fn rows(&self, withdrawn: &[RecordBatch]) -> Result<RecordBatch, FeedError> {
        let withdrawn = concat(withdrawn)?;
        if let Some(problem) = revision_problem(&withdrawn, &self.files) {
            let path = path_of(self.hour, 0);
            return Err(FeedError::Malformed(format!("{path} {problem}; the stored readings are kept")));
        }
        Ok(merge(withdrawn, self.files.clone())?)
    }

    async fn parse(downloads: [Download; 2], hour: i64, spec: &ImportSpec) -> Result<Revision, FeedError> {
        let mut revision = Revision { hour, ..Revision::default() };
        for (file, download) in downloads.into_iter().enumerate() {
            let Download::File { content, etag } = download else { continue };
            revision.etags[file] = etag;
            match parse_file(content, hour, file, spec).await {
                Ok(rows) => revision.files[file] = Some(rows),
                // The readings are of use even without coordinates.
                Err(FeedError::Malformed(message)) if revision.files[0].is_some() => revision.warning = Some(message),
                Err(error) => return Err(error),
            }
        }
        if revision.files.iter().all(Option::is_none) {
            return Err(FeedError::Missing(path_of(hour, 0)));
        }
        Ok(revision)
    }
}

async fn download(
    downloader: &Downloader,
    hour: i64,
    file: usize,
    etag: Option<&HeaderValue>,
) -> Result<Download, FeedError> {
    let path = path_of(hour, file);
    downloader.get(&Request { path: &path, etag, has_lines: true, ..Request::default() }).await
}

async fn parse_file(content: Bytes, hour: i64, file: usize, spec: &ImportSpec) -> Result<RecordBatch, FeedError> {
    let path = path_of(hour, file);
    let (_, preset) = FILES[file];
    let rows = rows::parse(&path, content, preset, spec.clone()).await?;
    // Such a file would withdraw every reading of this hour.
    if !has_hour(&rows, hour) {
        return Err(FeedError::Malformed(format!("{path} is empty, or has the readings of another hour")));
    }
    Ok(rows)
}

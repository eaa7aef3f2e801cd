//! The file operations of an export on S3, or on a compatible server that supports `If-None-Match`.

use std::time::Duration;

use anyhow::Context;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig};

use super::Backoff;
use super::store::Store;

/// A prefix in a bucket.
pub(super) struct Bucket {
    s3: AmazonS3,
    prefix: Path,
}

impl Bucket {
    /// Opens `s3://BUCKET/PREFIX`. Credentials, region and endpoint come from the `AWS_*` variables.
    pub(super) fn open(location: &str) -> anyhow::Result<Self> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        // The job's own retries say why it is waiting.
        let no_retries = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let s3 = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(no_retries).build();
        let s3 = s3.context("the S3 settings are invalid (check --to and the AWS_* environment variables)")?;
        Ok(Bucket {
            s3,
            prefix: Path::parse(prefix).context("the PREFIX in --to s3://BUCKET/PREFIX is not a valid S3 path")?,
        })
    }

    fn path(&self, path: &str) -> Path {
        self.prefix.parts().chain(path.split('/').filter(|part| !part.is_empty()).map(Into::into)).collect()
    }
}

/// Runs a request until it succeeds, or the server refuses it.
async fn retried<T>(request: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    let mut backoff = Backoff::default();
    loop {
        match request().await {
            Err(error @ Error::Generic { .. }) => {
                let remedy = "if this persists, check the bucket in --to and the AWS_* environment variables";
                backoff.wait(&anyhow::anyhow!("{error}; {remedy}"), Duration::ZERO).await;
            }
            result => return result,
        }
    }
}

fn unless_missing(result: Result<(), Error>) -> anyhow::Result<()> {
    if let Err(Error::NotFound { .. }) = result { Ok(()) } else { Ok(result?) }
}

impl Store for Bucket {
    async fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let listed = retried(async || self.s3.list_with_delimiter(Some(&self.path(folder))).await).await?;
        let paths = listed.objects.into_iter().map(|object| object.location).chain(listed.common_prefixes);
        Ok(paths.filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    async fn get(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        Ok(retried(async || self.s3.get(&self.path(path)).await?.bytes().await).await?.into())
    }

    async fn put(&self, path: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        let payload = PutPayload::from(bytes);
        Ok(retried(async || self.s3.put(&self.path(path), payload.clone()).await).await.map(drop)?)
    }

    async fn put_if_absent(&self, path: &str, _scratch: &str, bytes: &[u8]) -> anyhow::Result<()> {
        match retried(async || self.s3.put_opts(&self.path(path), bytes.to_vec().into(), PutMode::Create.into()).await)
            .await
        {
            Ok(_) | Err(Error::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn move_if_present(&self, from: &str, to: &str) -> anyhow::Result<()> {
        unless_missing(retried(async || self.s3.rename(&self.path(from), &self.path(to)).await).await)
    }

    async fn remove(&self, path: &str) -> anyhow::Result<()> {
        unless_missing(retried(async || self.s3.delete(&self.path(path)).await).await)
    }
}

//! Tests of continuous backup with real processes: members write an archive to a directory or an S3 bucket, and
//! `utl archive` lists, verifies and restores it.

mod commands;
mod disaster;
mod health;
mod histories;
mod s3;
mod store;

/// Defines two tests for each scenario function: one with the archive in a directory, and one with it on a real S3
/// server.
macro_rules! with_each_store {
    ($($scenario:ident)*) => {
        mod in_a_directory {
            $(#[tokio::test]
            async fn $scenario() {
                super::$scenario(super::Store::directory()).await;
            })*
        }

        mod in_s3 {
            $(#[tokio::test]
            #[ignore = "needs SeaweedFS (weed)"]
            async fn $scenario() {
                super::$scenario(super::Store::s3().await).await;
            })*
        }
    };
}
use with_each_store;

//! Continuous backup on real processes: members write an archive, and `utl archive` reads it.

mod commands;
mod disaster;
mod health;
mod histories;
mod s3;
mod store;

/// Runs a scenario with a directory, and with a real S3 server.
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

//! The database and the retention policy of a request. InfluxDB keeps their rows apart, so they become tags.

/// The tag that holds the database. If rows have it, it is their last column.
pub const DATABASE_TAG: &str = "_database";
/// The tag that holds a retention policy other than the default.
pub const RETENTION_POLICY_TAG: &str = "_retention_policy";

/// The name that InfluxDB gives to the first retention policy of a database.
const DEFAULT_RETENTION_POLICY: &str = "autogen";
/// The maximum length of either name in bytes, as in InfluxDB. The schema of a table records one.
const NAME_BYTES_MAX: usize = 255;

/// The place to which a request would write in InfluxDB. An empty name stands for the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    database: String,
    retention_policy: String,
}

impl Source {
    /// Combines the parameters `db` and `rp`. `database` may also be a bucket of the form `database/policy`.
    ///
    /// # Errors
    /// Fails if a name is too long.
    pub fn new(mut database: String, mut retention_policy: String) -> Result<Source, String> {
        if retention_policy.is_empty()
            && let Some(slash) = database.find('/')
        {
            retention_policy = database.split_off(slash + 1);
            database.pop();
        }
        if retention_policy == DEFAULT_RETENTION_POLICY {
            retention_policy.clear();
        }
        if database.len().max(retention_policy.len()) > NAME_BYTES_MAX {
            return Err(format!("the name of the database or the retention policy exceeds {NAME_BYTES_MAX} bytes"));
        }
        Ok(Source { database, retention_policy })
    }

    /// Returns the name and the value of each tag.
    pub(super) fn tags(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let tags = [(RETENTION_POLICY_TAG, self.retention_policy.as_str()), (DATABASE_TAG, self.database.as_str())];
        tags.into_iter().filter(|(_, value)| !value.is_empty())
    }
}

//! Which version of its API an engine is spoken with in.
//!
//! The version settles what questions and answers look like, however new the engine is. So all engines that understand [`BEST`] are spoken with in
//! that, and any other in the nearest one that it understands.
//!
//! Invariant: no version is spoken that the engine or the client library does not understand.

use bollard::{API_DEFAULT_VERSION, ClientVersion, Docker as Client, models::SystemVersion};

use super::connection;
use crate::runtime::{
    RuntimeError,
    docker::{Docker, LOOK_UP, absent, engine, timeout},
};

/// That of Engine 20.10; the major one has always been 1.
const OLDEST: usize = 41;
/// That of Engine 25. Some engines since then understand none that is older.
const BEST: usize = 44;
/// The last one that the client library understands.
const NEWEST: usize = API_DEFAULT_VERSION.minor_version;

impl Docker {
    /// Asks the engine what it understands, and returns a client that speaks so.
    pub(crate) async fn negotiate(&self) -> Result<Client, RuntimeError> {
        let (what, socket) = ("asking the Docker Engine for its version", &self.config.socket);
        let client = |version: Option<&ClientVersion>| {
            connection::client(socket, version).map_err(|error| self.error(&error, "connecting"))
        };
        let asked = client(None)?;
        let told = tokio::time::timeout(LOOK_UP, asked.version()).await.map_err(|_| timeout(what, LOOK_UP))?;
        let told = told.map_err(|error| match self.error(&error, what) {
            // No container or image is missing, whatever was wanted of the engine.
            RuntimeError::NotFound(because) | RuntimeError::Refused(because) => absent(because, socket),
            error => error,
        })?;
        let version = common(&told).map_err(|(because, hint)| {
            let hint = hint.to_owned();
            RuntimeError::Absent { runtime: engine(socket), because, hint }
        })?;
        client(Some(&version))
    }
}

/// The version to speak with an engine; or why there is none, and what to do about it.
fn common(told: &SystemVersion) -> Result<ClientVersion, (String, &'static str)> {
    let minor = |version: Option<&str>| version?.strip_prefix("1.")?.parse::<usize>().ok();
    let Some(newest) = minor(told.api_version.as_deref()) else {
        let because = "it does not say which versions of its API it understands".to_owned();
        return Err((because, "`--docker` names the socket of the engine"));
    };
    let oldest = minor(told.min_api_version.as_deref()).unwrap_or(OLDEST);
    let (low, high) = (oldest.max(OLDEST), newest.min(NEWEST));
    if low > high {
        let because = format!(
            "it understands the versions 1.{oldest} to 1.{newest} of its API, and this Quorate 1.{OLDEST} to 1.{NEWEST}"
        );
        return Err((because, if newest < OLDEST { "upgrade Docker to 20.10 or newer" } else { "upgrade Quorate" }));
    }
    Ok(ClientVersion { major_version: 1, minor_version: BEST.clamp(low, high) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spoken(newest: &str, oldest: &str) -> Result<String, String> {
        let [api_version, min_api_version] = [newest, oldest].map(|version| Some(version.to_owned()));
        let told = SystemVersion { api_version, min_api_version, ..SystemVersion::default() };
        common(&told).map(|version| version.to_string()).map_err(|(because, hint)| format!("{because}; {hint}"))
    }

    #[test]
    fn engines_are_spoken_with_in_one_version_as_far_as_they_understand_it() {
        let engines = [
            ("20.10", "1.41", "1.12", "1.41"),
            ("24.0", "1.43", "1.12", "1.43"),
            ("28.0", "1.48", "1.24", "1.44"),
            ("29.0", "1.52", "1.44", "1.44"),
            ("29.3", "1.54", "1.40", "1.44"),
            ("one that has dropped more", "1.70", "1.50", "1.50"),
        ];
        for (engine, newest, oldest, version) in engines {
            assert_eq!(spoken(newest, oldest).as_deref(), Ok(version), "{engine}");
        }
    }

    #[test]
    fn an_engine_that_understands_none_of_our_versions_is_told_with_what_to_do() {
        let own = format!("and this Quorate 1.41 to 1.{NEWEST}");
        assert_eq!(
            spoken("1.40", "1.12").unwrap_err(),
            format!("it understands the versions 1.12 to 1.40 of its API, {own}; upgrade Docker to 20.10 or newer")
        );
        assert_eq!(
            spoken("1.99", "1.90").unwrap_err(),
            format!("it understands the versions 1.90 to 1.99 of its API, {own}; upgrade Quorate")
        );
        assert!(spoken("2.0", "1.90").unwrap_err().starts_with("it does not say which versions of its API"));
    }
}

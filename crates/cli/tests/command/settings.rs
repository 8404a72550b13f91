//! Settings as people type them: each is read as meant, or the error names the cause.

use std::{path::Path, process::Command, time::Duration};

use keylane::{Config, RetryPolicy};

use crate::keylane::{on_mariadb, on_postgres};

const RELAY: &str = "[relay]\ndatabase_url = 'sqlite::memory:'\nroute = [{ to = 'orders' }]\n";

fn read(text: &str) -> Result<Config, String> {
    let variables = [("NUMBER", "7"), ("FACTOR", "1.5"), ("FLAG", "true")];
    let variable = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
    keylane_cli::check_settings(text, Path::new("keylane.toml"), variable)
}

#[test]
fn a_capital_m_means_months_only_for_retention() {
    for (text, key) in [
        ("delivery.poll_interval = '5M'".to_owned(), "delivery.poll_interval"),
        ("retry.max_delay = '1h5M 3s'".to_owned(), "retry.max_delay"),
        (format!("{RELAY}kafka = {{ brokers = 'b', retry_after = '5M' }}"), "relay.kafka.retry_after"),
    ] {
        let error = read(&text).unwrap_err();
        assert!(error.contains(key) && error.contains("minutes") && error.contains("months"), "{error}");
    }
    assert_eq!(read("retention.dedup_for = '6M'").unwrap(), read("retention.dedup_for = '6months'").unwrap());
}

#[test]
fn numbers_and_booleans_can_come_from_the_environment() {
    let retry = "[retry]\nmax_retries = '${NUMBER}'\nbackoff.exponential = { initial = '${NUMBER}s', multiplier = '${FACTOR}' }";
    let relay = "webhook = { unsigned = '${FLAG}', concurrency = '${NUMBER}', source = '${NUMBER}' }";
    let expected =
        RetryPolicy::default().max_retries(7).initial_delay(Duration::from_secs(7)).multiplier(1.5);
    assert_eq!(read(&format!("{retry}\n{RELAY}{relay}")).unwrap().retry, expected);
}

#[test]
fn a_secret_in_the_wrong_shape_is_not_printed() {
    for key in ["webhook.secrets", "webhook.headers", "webhook", "kafka.properties"] {
        for value in ["'hunter2'", "31337", "[['hunter2']]"] {
            let error = read(&format!("{RELAY}{key} = {value}")).unwrap_err();
            assert!(error.contains(key) && !error.contains("hunter2") && !error.contains("31337"), "{error}");
        }
    }
    read(&format!("{RELAY}webhook.secrets = 'whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw'")).unwrap();
}

#[tokio::test]
#[cfg_attr(not(feature = "server-tests"), ignore = "needs a server")]
async fn connection_urls_are_honoured_or_rejected() {
    let migrate = |url: String| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_keylane"));
        let output = command.args(["--database-url", &url, "migrate"]).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let test = async |url: &str| {
        for parameter in ["ssl=true", "sslMode=REQUIRED", "tls=true", "useSSL=1", "ssl_mode=require"] {
            let (success, error) = migrate(format!("{url}?{parameter}"));
            assert!(!success && error.contains("unencrypted"), "{parameter}: {error}");
        }
        let (success, said) = migrate(format!("{url}?ssl=false&pasword=hunter2@&statement-cache-capacity=9"));
        assert!(success && said.contains("\"pasword\"") && !said.contains("hunter2"), "{said}");
        assert_eq!(said.lines().count(), 2, "{said}");
        // What the driver sees of a password with both `@` and `?`.
        let (success, error) = migrate(format!("{url}?hunter2@db/x"));
        assert!(!success && error.contains("%40") && !error.contains("hunter2"), "{error}");
        let (success, said) = migrate(format!("{url}?hunter2=a&sslhunter2=no&b=c@db/x"));
        assert!(success && said.contains("unknown") && !said.contains("hunter2"), "{said}");
        for reserved in ['#', '/', '?'] {
            let (success, error) = migrate(url.replace('@', &format!(":x{reserved}hunter2@")));
            assert!(!success && error.contains("%23") && !error.contains("hunter2"), "{error}");
        }
    };
    on_postgres("urls", test).await;
    on_mariadb("urls", test).await;
}

//! Tests of timing settings in seconds.

use super::config::Config;

/// Applies settings of the form `name=value`, and checks that their order does not matter.
fn config(settings: &str) -> Config {
    let set = |mut config: Config, setting: &str| {
        let (name, value) = setting.split_once('=').unwrap();
        config.set(name, value).unwrap();
        config
    };
    let config = settings.split(' ').fold(Config::default(), set);
    assert_eq!(config, settings.rsplit(' ').fold(Config::default(), set));
    config
}

#[test]
fn the_tick_is_derived_unless_something_is_given_in_ticks() {
    // The tick, the election timeout, the heartbeat, `hung_write` and `hung_program`, in ms.
    for (settings, expected) in [
        ("election_timeout=0.2", [20, 200, 40, 2000, 3000]),
        ("election_timeout=0.2 tick_interval=0.1 min_election_tick=0", [20, 200, 40, 2000, 3000]),
        ("election_timeout=0.2 hung_write=0.5 hung_program=0.1", [20, 200, 40, 500, 100]),
        ("election_timeout=0.21 heartbeat_interval=0.2", [21, 210, 189, 2000, 3003]),
        ("election_timeout=1 heartbeat_interval=0.25", [100, 1000, 300, 2000, 3000]),
        ("election_timeout=3", [100, 3000, 200, 6000, 9000]),
        ("heartbeat_interval=0", [100, 1000, 100, 2000, 3000]),
        ("election_timeout=0.3 tick_interval=0.05", [50, 300, 100, 600, 900]),
        ("election_timeout=0.5 heartbeat_tick=1", [100, 500, 100, 1000, 1500]),
        ("election_timeout=0.5 max_election_tick=8", [100, 500, 200, 1000, 1500]),
        ("tick_interval=0.02", [20, 200, 40, 400, 600]),
    ] {
        let config = config(settings);
        assert_eq!(config.validate_without_tls(), Ok(()), "{settings}");
        let spans = [
            config.tick_interval,
            config.election_timeout(),
            config.heartbeat_interval(),
            config.hung_write_after(),
            config.duration_of(config.hung_program_ticks()),
        ];
        assert_eq!(spans.map(|span| span.as_millis()), expected, "{settings}");
    }
}

#[test]
fn an_error_names_a_setting_that_was_given() {
    for (settings, expected) in [
        ("election_timeout=0", "election_timeout: 0ns is not above"),
        ("election_timeout=1e9", "election_timeout: 1000000000s is too long"),
        ("election_timeout=0.2 heartbeat_tick=2", "election_timeout: 200ms is not above"),
        ("election_timeout=1 election_tick=10", "election_timeout: it conflicts"),
        ("election_timeout=1 tick_interval=0", "tick_interval: 0ns"),
        ("heartbeat_interval=1", "heartbeat_interval: 1s is too long"),
    ] {
        let error = config(settings).validate_without_tls().unwrap_err();
        assert!(error.message.starts_with(expected), "{error}");
    }
}

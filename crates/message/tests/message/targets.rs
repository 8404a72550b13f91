//! Record data in the targets of brokers.

use keylane::{Record, testing::delivery};
use keylane_message::{Binding, Route, Template};

#[test]
fn data_selects_neither_a_tag_nor_a_retry_topic() {
    for (template, key, expected) in [
        ("{key}", "orders:paid", "orders%3Apaid"),
        ("{key}", "%RETRY%billing", "%25RETRY%25billing"),
        ("a-{key}:of-{key}", "b:%", "a-b%3A%25:of-b:%"),
        ("%DLQ%{key}", "billing", "%DLQ%billing"),
    ] {
        let mut record = Record { delivery: delivery(), payload: Vec::new() };
        record.delivery.key = key.into();
        let route = Route::to_template(Template::parse(template).unwrap());
        assert_eq!(route.message(&record, "/shop", Binding::RocketMq).target, expected);
    }
}

#[test]
fn data_selects_no_other_account() {
    let mut record = Record { delivery: delivery(), payload: Vec::new() };
    record.delivery.key = "https://a/2/b".into();
    let route = Route::to_template(Template::parse("{key}").unwrap());
    assert_eq!(route.message(&record, "/shop", Binding::Aws).target, "https%3A%2F%2Fa%2F2%2Fb");
}

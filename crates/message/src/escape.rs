//! Headers that a protocol cannot carry. The offending characters, and any `%` beside them, are percent-encoded.

use std::borrow::Cow;

use percent_encoding::percent_encode_byte;

use crate::form::Binding;

pub(crate) fn name(name: Cow<'_, str>, binding: Binding) -> Cow<'_, str> {
    match binding {
        Binding::Http | Binding::Nats if name.is_empty() => "%".into(),
        Binding::Http => encode(name, |c| !c.is_ascii_alphanumeric() && !"!#$%&'*+-.^_`|~".contains(c)),
        Binding::Nats => encode(name, |c| !c.is_ascii_graphic() || c == ':'),
        Binding::RocketMq => encode(name, char::is_control),
        Binding::Kafka | Binding::Amqp | Binding::Aws => name,
    }
}

pub(crate) fn value(value: Cow<'_, str>, binding: Binding) -> Cow<'_, str> {
    match binding {
        Binding::Http => encode(value, |c| c.is_ascii_control() && c != '\t'),
        Binding::Nats => encode(value, |c| matches!(c, '\r' | '\n')),
        Binding::RocketMq => encode(value, char::is_control),
        Binding::Kafka | Binding::Amqp | Binding::Aws => value,
    }
}

fn encode(text: Cow<'_, str>, is_forbidden: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_forbidden) {
        return text;
    }
    let mut encoded = String::new();
    for c in text.chars() {
        if c == '%' || is_forbidden(c) {
            encoded.extend(c.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
        } else {
            encoded.push(c);
        }
    }
    encoded.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_cannot_be_carried_is_encoded() {
        let names = ["app:origin", "a b%", "100%", "é", ""].map(|text| name(text.into(), Binding::Http));
        assert_eq!(names, ["app%3Aorigin", "a%20b%25", "100%", "%C3%A9", "%"]);
        let values = ["5%\r\nHost: a", "5%\té"].map(|text| value(text.into(), Binding::Http));
        assert_eq!(values, ["5%25%0D%0AHost: a", "5%\té"]);
        assert_eq!(value("a\u{85}".into(), Binding::RocketMq), "a%C2%85");
        assert_eq!(value("a\n".into(), Binding::Kafka), "a\n");
    }
}

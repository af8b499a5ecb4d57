//! One declaration for each key: where it is, what it takes, its default or an example, and its
//! text. It drives the reading of a file, what the API shows, the reference, the JSON Schema and
//! docs/configuration.md, which `tests/it/generated.rs` writes.

use super::parse;
use super::secrecy::{REDACTED, Secrecy};
use super::table::ConfigTable;
use super::value::{ConfigValue, unknown_word};
use serde::Serialize;
use serde_json::Value as Json;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;
use tidegate_runtime::units::{format_duration, format_size, parse_duration, parse_size};
use tidegate_wire::network::Network;
use toml::de::DeValue;

/// What a key takes, for people and editors.
#[derive(Clone, Debug, PartialEq)]
pub enum ValueForm {
    /// `true` or `false`.
    Boolean,
    /// A whole number within these bounds.
    Integer(i128, i128),
    /// A number within these bounds.
    Number(f64, f64),
    /// A duration within these bounds; with `true` also `0s`, which switches something off.
    Duration(Duration, Duration, bool),
    /// A size in bytes within these bounds.
    Size(u64, u64),
    /// A word from this list.
    Words(Vec<String>),
    /// Text of this form, as a regular expression; empty: any.
    Text(&'static str),
    /// An array of such values.
    List(Box<Self>),
    /// A table whose keys are declared by themselves.
    Table,
    /// A table whose keys the operator chooses, with such values.
    Members(Box<Self>),
    /// A value in any of these forms.
    Either(Vec<Self>),
}

/// The pattern of [`parse::is_name`].
pub(super) const NAME: ValueForm = ValueForm::Text("^[A-Za-z0-9._-]{1,64}$");

/// An IP address with a port.
pub(super) const ADDRESS: ValueForm = ValueForm::Text(r"^(\[[0-9A-Fa-f:.%]+\]|[0-9.]+):[0-9]+$");

/// An address or a range of addresses.
pub(super) const NETWORK: ValueForm = ValueForm::Text("^[0-9A-Fa-f:.]+(/[0-9]+)?$");

/// Any text.
pub(super) const TEXT: ValueForm = ValueForm::Text("");

/// What applies when a key is absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyDefault {
    /// This value, as TOML.
    Default(String),
    /// Nothing, or what the text says. An example, as TOML.
    Example(&'static str),
    /// The key has to be written. An example, as TOML.
    Required(&'static str),
    /// A table: `true` if the defaults of its keys apply when it is absent.
    Table(bool),
}

/// One key as it is declared.
#[derive(Clone, Debug, PartialEq)]
pub struct Declaration {
    /// `pools.NAME.health.interval`
    pub path: String,
    /// What the key takes.
    pub form: ValueForm,
    /// What applies when the key is absent.
    pub absent: KeyDefault,
    /// What the key does, and when to change it.
    pub text: &'static str,
    /// Whether the key can hold a secret, so that no message quotes its value.
    pub is_secret: bool,
}

type ReadFn<'k, T> = Box<dyn FnMut(&ConfigValue<'_>) -> Option<T> + 'k>;
type ShowFn<'k, T> = Box<dyn Fn(&T) -> Json + 'k>;

/// Reads a value, and shows one as the API does.
pub(super) struct ValueType<'k, T> {
    pub(super) form: ValueForm,
    read: ReadFn<'k, T>,
    show: ShowFn<'k, T>,
}

/// Reads a key of a table by its name, declares it with its text, and shows the effective value.
pub(super) type KeyReader<'k, T> =
    Box<dyn FnOnce(&ConfigTable<'_>, &'static str, &'static str) -> T + 'k>;

impl<'k, T: 'k> ValueType<'k, T> {
    /// A value that is shown as it is.
    pub(super) fn custom(
        form: ValueForm,
        read: impl FnMut(&ConfigValue<'_>) -> Option<T> + 'k,
    ) -> Self
    where
        T: Serialize,
    {
        Self::shown(form, read, |value| serde_json::to_value(value).unwrap_or_default())
    }

    /// A value that is shown in another form.
    pub(super) fn shown<S: Into<Json>>(
        form: ValueForm,
        read: impl FnMut(&ConfigValue<'_>) -> Option<T> + 'k,
        show: impl Fn(&T) -> S + 'k,
    ) -> Self {
        Self { form, read: Box::new(read), show: Box::new(move |value| show(value).into()) }
    }

    /// The value, or this default.
    pub(super) fn or(self, default: T) -> KeyReader<'k, T> {
        self.or_shown(default, |shown| KeyDefault::Default(shown.to_string()))
    }

    /// The value, or an empty one. `example` is TOML.
    pub(super) fn or_empty(self, example: &'static str) -> KeyReader<'k, T>
    where
        T: Default,
    {
        self.or_shown(T::default(), move |_| KeyDefault::Example(example))
    }

    fn or_shown(
        self,
        default: T,
        absent: impl FnOnce(Json) -> KeyDefault + 'k,
    ) -> KeyReader<'k, T> {
        Box::new(move |table, name, text| {
            let (value, show) = self.read_key(table, name, text, |show| absent(show(&default)));
            value.unwrap_or_else(|| {
                table.show(name, show(&default));
                default
            })
        })
    }

    /// The value, or this default if nothing is written. `None`: it is wrong.
    pub(super) fn unless_wrong(self, default: T) -> KeyReader<'k, Option<T>> {
        Box::new(move |table, name, text| {
            let absent = |show: &ShowFn<'k, T>| KeyDefault::Default(show(&default).to_string());
            let (value, show) = self.read_key(table, name, text, absent);
            if table.has(name) {
                return value;
            }
            table.show(name, show(&default));
            Some(default)
        })
    }

    /// The value, if there is one. `example` is TOML; the text says what applies without it.
    pub(super) fn option(self, example: &'static str) -> KeyReader<'k, Option<T>> {
        self.declared(KeyDefault::Example(example))
    }

    /// The value, if there is one. The caller reports it if it is missing.
    pub(super) fn declared(self, absent: KeyDefault) -> KeyReader<'k, Option<T>> {
        Box::new(move |table, name, text| self.read_key(table, name, text, |_| absent).0)
    }

    /// The value, whose absence is a mistake that says what to write.
    pub(super) fn required(
        self,
        example: &'static str,
        what_to_write: &'k str,
    ) -> KeyReader<'k, Option<T>> {
        Box::new(move |table, name, text| {
            if !table.has(name) {
                table.record_missing(name, what_to_write);
            }
            self.declared(KeyDefault::Required(example))(table, name, text)
        })
    }

    /// This type, with an empty array as a mistake. `what_to_write` is the advice for that.
    pub(super) fn non_empty(mut self, what_to_write: &'k str) -> Self {
        let read = move |value: &ConfigValue<'_>| match value.raw().as_array() {
            Some(items) if items.is_empty() => {
                value.mistake(format_args!("is empty; write {what_to_write}"))
            }
            _ => (self.read)(value),
        };
        Self { form: self.form, read: Box::new(read), show: self.show }
    }

    /// Declares that the key can hold a secret, if only by mistake. No message quotes its value.
    pub(super) fn never_quoted(mut self) -> Self {
        let read = move |value: &ConfigValue<'_>| {
            value.set_secrecy(Secrecy::Secret);
            (self.read)(value)
        };
        Self { form: self.form, read: Box::new(read), show: self.show }
    }

    /// Reads a value, for a type that is built on this one.
    pub(super) fn parse(mut self, value: &ConfigValue<'_>) -> Option<T> {
        (self.read)(value)
    }

    fn read_key(
        mut self,
        table: &ConfigTable<'_>,
        name: &'static str,
        text: &'static str,
        absent: impl FnOnce(&ShowFn<'k, T>) -> KeyDefault,
    ) -> (Option<T>, ShowFn<'k, T>) {
        let mut is_secret = false;
        let value = table.get(name, |value| {
            let read = (self.read)(value);
            is_secret = value.is_secret();
            read
        });
        table.declare(name, || (self.form, absent(&self.show), text));
        if is_secret {
            table.context().declare_secret(&table.path_of(name));
        }
        table.show(name, value.as_ref().map(&self.show));
        (value, self.show)
    }
}

/// `true` or `false`.
pub(super) fn boolean<'k>() -> ValueType<'k, bool> {
    ValueType::custom(ValueForm::Boolean, |value| match value.raw() {
        DeValue::Boolean(yes) => Some(*yes),
        DeValue::String(text) if matches!(text.as_ref(), "true" | "false") => {
            value.wrong_type(format_args!("write {text}, without quotes"))
        }
        _ => value.wrong_type("write true or false"),
    })
}

/// A whole number within a range.
pub(super) fn integer<'k, T>(range: RangeInclusive<T>) -> ValueType<'k, T>
where
    T: Copy + Serialize + TryFrom<i128> + Into<i128> + 'k,
{
    let (low, high) = ((*range.start()).into(), (*range.end()).into());
    let form = ValueForm::Integer(low, high);
    ValueType::custom(form.clone(), move |value| {
        let allowed = form.allowed();
        let DeValue::Integer(number) = value.raw() else {
            return match value.raw().as_str().and_then(with_all_digits) {
                Some(number) => {
                    value.wrong_type(format_args!("write {number}, without quotes; {allowed}"))
                }
                None => value.wrong_type(format_args!("write an integer, {allowed}")),
            };
        };
        let number = i128::from_str_radix(number.as_str(), number.radix()).unwrap_or(i128::MAX);
        let within = (low..=high).contains(&number).then_some(number);
        let number = within.and_then(|number| T::try_from(number).ok());
        number.or_else(|| value.wrong("out of range", allowed))
    })
}

/// `100` and `100k` with all digits.
fn with_all_digits(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let units = [("k", "000"), ("m", "000000"), ("", "")];
    let number = |(unit, zeros)| Some((text.strip_suffix(unit)?, zeros));
    let (digits, zeros) = units.into_iter().find_map(number)?;
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| format!("{digits}{zeros}"))
}

/// A number with or without a fraction, within a range.
pub(super) fn number<'k>(range: RangeInclusive<f64>) -> ValueType<'k, f64> {
    let form = ValueForm::Number(*range.start(), *range.end());
    ValueType::custom(form.clone(), move |value| {
        let allowed = form.allowed();
        let parsed = match value.raw() {
            DeValue::Float(number) => number.as_str().parse::<f64>(),
            DeValue::Integer(number) => number.as_str().parse::<f64>(),
            DeValue::String(text) if text.parse::<f64>().is_ok_and(f64::is_finite) => {
                return value.wrong_type(format_args!("write {text}, without quotes; {allowed}"));
            }
            _ => return value.wrong_type(format_args!("write a number, {allowed}")),
        };
        let number = parsed.ok().filter(|number| range.contains(number));
        number.or_else(|| value.wrong("out of range", allowed))
    })
}

/// A duration within a range.
pub(super) fn duration<'k>(range: RangeInclusive<Duration>) -> ValueType<'k, Duration> {
    any_duration(range, false)
}

/// A duration within a range, or 0s, which switches something off.
pub(super) fn duration_or_zero<'k>(range: RangeInclusive<Duration>) -> ValueType<'k, Duration> {
    any_duration(range, true)
}

/// A [`duration`] or [`duration_or_zero`], or a word such as "off", which is read as `None`.
pub(super) fn word_or_duration<'k>(
    word: &'static str,
    duration: ValueType<'k, Duration>,
) -> ValueType<'k, Option<Duration>> {
    let ValueType { form: bounds, show, .. } = duration;
    let form = ValueForm::Either(vec![ValueForm::Words(vec![word.to_owned()]), bounds.clone()]);
    let allowed = form.allowed();
    let read = move |value: &ConfigValue<'_>| {
        if value.raw().is_str() && value.text(&allowed)? == word {
            return Some(None);
        }
        read_duration(value, &bounds, &allowed).map(Some)
    };
    ValueType::shown(form, read, move |value| value.as_ref().map_or_else(|| word.into(), &show))
}

fn any_duration<'k>(range: RangeInclusive<Duration>, or_zero: bool) -> ValueType<'k, Duration> {
    let form = ValueForm::Duration(*range.start(), *range.end(), or_zero);
    let bounds = form.clone();
    let read = move |value: &ConfigValue<'_>| read_duration(value, &bounds, &bounds.allowed());
    ValueType::shown(form, read, |duration| format_duration(*duration))
}

fn read_duration(value: &ConfigValue<'_>, bounds: &ValueForm, allowed: &str) -> Option<Duration> {
    if let DeValue::Integer(number) = value.raw() {
        let number = number.as_str();
        let advice = format_args!("write \"{number}s\" or \"{number}ms\"; {allowed}");
        return value.wrong("has no unit", advice);
    }
    let text = value.text(format_args!("write a duration such as \"2s\"; {allowed}"))?;
    let Some(duration) = parse_duration(&text) else {
        let how = "whole numbers with ms, s, m, h, d, such as \"250ms\" or \"1m30s\"";
        return value.wrong("not a duration", format_args!("{how}; {allowed}"));
    };
    let is_good = matches!(*bounds, ValueForm::Duration(low, high, or_zero)
        if (low..=high).contains(&duration) || or_zero && duration.is_zero());
    if is_good { Some(duration) } else { value.wrong("out of range", allowed) }
}

/// A size in bytes within a range.
pub(super) fn size<'k, T>(range: RangeInclusive<T>) -> ValueType<'k, T>
where
    T: Copy + PartialOrd + TryFrom<u64> + TryInto<u64> + 'k,
{
    let bytes = |size: T| size.try_into().unwrap_or(u64::MAX);
    let form = ValueForm::Size(bytes(*range.start()), bytes(*range.end()));
    let bounds = form.clone();
    let read = move |value: &ConfigValue<'_>| {
        let allowed = bounds.allowed();
        let text = match value.raw() {
            DeValue::Integer(number) => number.to_string(),
            _ => value.text(format_args!("write a size such as \"64KiB\"; {allowed}"))?,
        };
        let Some(bytes) = parse_size(&text) else {
            let how = "a whole number with B, KiB, MiB or GiB, such as \"64KiB\"";
            return value.wrong("not a size", format_args!("{how}; {allowed}"));
        };
        let size = T::try_from(bytes).ok().filter(|size| range.contains(size));
        size.or_else(|| value.wrong("out of range", allowed))
    };
    ValueType::shown(form, read, move |size| format_size(bytes(*size)))
}

/// A value that is one of a few words, each with its meaning.
pub(super) fn word<'k, T: Copy + PartialEq>(words: &'k [(&'k str, T)]) -> ValueType<'k, T> {
    let known = words.iter().map(|(word, _)| (*word).to_owned()).collect();
    let read = move |value: &ConfigValue<'_>| {
        let known = words.iter().map(|(word, _)| *word).collect::<Vec<_>>();
        if let Some(suggestion) = unquoted(value.raw(), &known) {
            return value.wrong_type(format_args!("write \"{suggestion}\", with quotes"));
        }
        let text = value.text(format_args!("one of {}", known.join(", ")))?;
        let found = words.iter().find(|(word, _)| *word == text);
        found.map(|(_, meaning)| *meaning).or_else(|| unknown_word(value, &text, &known))
    };
    ValueType::shown(ValueForm::Words(known), read, move |value| word_of(words, value))
}

/// The word for a value.
pub(super) fn word_of<'k, T: PartialEq>(words: &[(&'k str, T)], value: &T) -> Option<&'k str> {
    words.iter().find(|(_, meaning)| meaning == value).map(|(word, _)| *word)
}

/// The word that was meant if a value is no string: "1.2" for the number 1.2, "off" or "none" for
/// `false`.
fn unquoted<'k>(raw: &DeValue<'_>, known: &[&'k str]) -> Option<&'k str> {
    let text = match raw {
        DeValue::Float(number) => number.as_str(),
        DeValue::Integer(number) => number.as_str(),
        DeValue::Boolean(false) => {
            return known.iter().copied().find(|word| matches!(*word, "off" | "none"));
        }
        _ => return None,
    };
    known.iter().copied().find(|word| *word == text)
}

/// A string that is not empty.
pub(super) fn text<'k>() -> ValueType<'k, String> {
    ValueType::custom(TEXT, parse::text)
}

/// A secret, or a file with one. The API only shows that it is set.
pub(super) fn secret<'k, T: 'k>(
    read: impl FnMut(&ConfigValue<'_>) -> Option<T> + 'k,
) -> ValueType<'k, T> {
    ValueType::shown(TEXT, read, |_| REDACTED)
}

/// An address or a range of addresses.
pub(super) fn network<'k>(allowed: &'static str) -> ValueType<'k, Network> {
    let read = move |value: &ConfigValue<'_>| {
        let text = value.text(allowed)?;
        text.parse().ok().or_else(|| value.wrong("not a range of addresses", allowed))
    };
    ValueType::shown(NETWORK, read, Network::to_string)
}

/// The path of a file or folder.
pub(super) fn path<'k>(
    read: impl FnMut(&ConfigValue<'_>) -> Option<PathBuf> + 'k,
) -> ValueType<'k, PathBuf> {
    ValueType::shown(TEXT, read, |path| path.display().to_string())
}

/// The path of a file that can be read.
pub(super) fn file<'k>() -> ValueType<'k, PathBuf> {
    path(parse::readable_file)
}

/// An array. A wrong item does not hide the next.
pub(super) fn list<'k, T: 'k>(item: ValueType<'k, T>) -> ValueType<'k, Vec<T>> {
    array_of(item, false)
}

/// A value, or an array of such.
pub(super) fn one_or_more<'k, T: 'k>(item: ValueType<'k, T>) -> ValueType<'k, Vec<T>> {
    array_of(item, true)
}

fn array_of<'k, T: 'k>(item: ValueType<'k, T>, or_one: bool) -> ValueType<'k, Vec<T>> {
    let ValueType { form, mut read, show } = item;
    let all = move |value: &ConfigValue<'_>| {
        if or_one && !value.raw().is_array() {
            return Some(vec![read(value)?]);
        }
        let items = value.items("write an array, [...]")?;
        Some(items.iter().filter_map(&mut read).collect())
    };
    let array = ValueForm::List(Box::new(form.clone()));
    let form = if or_one { ValueForm::Either(vec![form, array]) } else { array };
    ValueType::shown(form, all, move |items: &Vec<T>| items.iter().map(&show).collect::<Json>())
}

impl ValueForm {
    /// The part of a JSON Schema that a value of this form fits. A variable may stand for any text.
    pub fn schema(&self) -> serde_json::Value {
        use serde_json::json;
        const VARIABLE: &str = r"\$\{";
        match self {
            Self::Boolean => json!({ "type": "boolean" }),
            Self::Integer(low, high) => {
                json!({ "type": "integer", "minimum": low, "maximum": high })
            }
            Self::Number(low, high) => {
                json!({ "type": "number", "minimum": low, "maximum": high })
            }
            Self::Duration(..) => json!({
                "type": "string",
                "pattern": format!("^([0-9]+(ms|s|m|h|d))+$|{VARIABLE}"),
            }),
            Self::Size(..) => json!({
                "type": ["string", "integer"],
                "pattern": format!("^[0-9]+(B|KiB|MiB|GiB)?$|{VARIABLE}"),
                "minimum": 0,
            }),
            Self::Words(words) => json!({
                "anyOf": [{ "enum": words }, { "type": "string", "pattern": VARIABLE }],
            }),
            Self::Text("") => json!({ "type": "string" }),
            Self::Text(pattern) => json!({
                "type": "string",
                "pattern": format!("{pattern}|{VARIABLE}"),
            }),
            Self::List(item) => json!({ "type": "array", "items": item.schema() }),
            Self::Table => json!({ "type": "object" }),
            Self::Members(value) => {
                json!({ "type": "object", "additionalProperties": value.schema() })
            }
            Self::Either(forms) => {
                json!({ "anyOf": forms.iter().map(Self::schema).collect::<Vec<_>>() })
            }
        }
    }

    /// What is allowed, in a few words: `10ms to 1h`. Empty where the text says it.
    pub fn allowed(&self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Integer(low, high) => format!("{low} to {high}"),
            Self::Number(low, high) => format!("{low:?} to {high:?}"),
            Self::Duration(low, high, or_zero) => {
                let zero = if *or_zero { "0s, or " } else { "" };
                let [low, high] = [low, high].map(|bound| format_duration(*bound));
                format!("{zero}{low} to {high}")
            }
            Self::Size(low, high) => format!("{} to {}", format_size(*low), format_size(*high)),
            Self::Words(words) => {
                let words: Vec<_> = words.iter().map(|word| format!("\"{word}\"")).collect();
                words.join(", ")
            }
            Self::List(item) => match item.allowed() {
                allowed if allowed.is_empty() => allowed,
                allowed => format!("an array of {allowed}"),
            },
            Self::Either(forms) if matches!(forms[..], [Self::Words(_), Self::Duration(..)]) => {
                forms.iter().map(Self::allowed).collect::<Vec<_>>().join(", or ")
            }
            Self::Either(_) | Self::Text(_) | Self::Table | Self::Members(_) => String::new(),
        }
    }
}

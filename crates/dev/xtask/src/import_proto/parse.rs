//! Parses the part of proto3 that CRI and etcd use: messages, enums, oneofs and maps.
//!
//! Comments, imports, services and options other than `deprecated` are dropped. Unsupported syntax is an error.
//! `protoc` would need files that upstream does not vendor, and Debian's version rejects CRI's `debug_redact` option.

use anyhow::{Context, Result, bail, ensure};

/// A `.proto` file.
pub(super) struct File {
    pub(super) package: String,
    pub(super) items: Vec<Item>,
}

/// A type definition.
pub(super) enum Item {
    Message(Message),
    Enum(Enum),
}

pub(super) struct Message {
    pub(super) name: String,
    /// In the order of their declaration.
    pub(super) members: Vec<Member>,
    pub(super) nested: Vec<Item>,
}

pub(super) enum Member {
    Field(Field),
    Oneof { name: String, fields: Vec<Field> },
}

pub(super) struct Field {
    pub(super) name: String,
    pub(super) label: Label,
    /// As written in the file. For a map, the type of the values.
    pub(super) type_name: String,
    pub(super) tag: u32,
    pub(super) deprecated: bool,
}

#[derive(PartialEq)]
pub(super) enum Label {
    Singular,
    Optional,
    Repeated,
    Map { key: String },
}

pub(super) struct Enum {
    pub(super) name: String,
    pub(super) values: Vec<(String, i32)>,
}

impl Item {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Message(Message { name, .. }) | Self::Enum(Enum { name, .. }) => name,
        }
    }
}

impl Message {
    /// All fields, including those of oneofs.
    pub(super) fn fields(&self) -> impl Iterator<Item = &Field> {
        self.members.iter().flat_map(|member| match member {
            Member::Field(field) => std::slice::from_ref(field),
            Member::Oneof { fields, .. } => fields.as_slice(),
        })
    }
}

pub(super) fn parse(text: &str) -> Result<File> {
    let mut parser = Parser(tokenize(text)?.into_iter().peekable());
    for token in ["syntax", "=", "\"proto3\"", ";"] {
        parser.expect(token)?;
    }
    let mut file = File { package: String::new(), items: Vec::new() };
    while let Some(token) = parser.0.next() {
        match token {
            ";" => {}
            "package" => file.package = parser.next()?.to_owned(),
            "import" | "option" | "service" => parser.skip_statement()?,
            "message" => file.items.push(parser.message()?),
            "enum" => file.items.push(parser.enumeration()?),
            other => bail!("unsupported statement {other:?}"),
        }
    }
    Ok(file)
}

/// Splits `text` into words, quoted strings and punctuation.
fn tokenize(mut text: &str) -> Result<Vec<&str>> {
    let in_word = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let mut tokens = Vec::new();
    loop {
        text = text.trim_start();
        let Some(first) = text.chars().next() else { return Ok(tokens) };
        let length = if text.starts_with("//") {
            text.find('\n').unwrap_or(text.len())
        } else if let Some(comment) = text.strip_prefix("/*") {
            comment.find("*/").context("unterminated comment")? + 4
        } else if first == '"' || first == '\'' {
            let mut escaped = false;
            let closes = |c: char| {
                let closes = c == first && !escaped;
                escaped = c == '\\' && !escaped;
                closes
            };
            text[1..].find(closes).context("unterminated string")? + 2
        } else if in_word(first) {
            text.find(|c| !in_word(c)).unwrap_or(text.len())
        } else {
            first.len_utf8()
        };
        let (token, rest) = text.split_at(length);
        if !token.starts_with("//") && !token.starts_with("/*") {
            tokens.push(token);
        }
        text = rest;
    }
}

struct Parser<'a>(std::iter::Peekable<std::vec::IntoIter<&'a str>>);

impl<'a> Parser<'a> {
    fn next(&mut self) -> Result<&'a str> {
        self.0.next().context("unexpected end of file")
    }

    /// Consumes the next token if it is `token`.
    fn accept(&mut self, token: &str) -> bool {
        self.0.next_if(|next| *next == token).is_some()
    }

    fn expect(&mut self, expected: &str) -> Result<()> {
        let token = self.next()?;
        ensure!(token == expected, "expected {expected:?}, found {token:?}");
        Ok(())
    }

    /// Skips to the semicolon or closing brace that ends the statement.
    fn skip_statement(&mut self) -> Result<()> {
        let mut depth = 0;
        loop {
            match self.next()? {
                ";" if depth == 0 => return Ok(()),
                "}" if depth == 1 => return Ok(()),
                "{" => depth += 1,
                "}" => depth -= 1,
                _ => {}
            }
        }
    }

    /// Parses a body in braces, calling `statement` for each statement that declares something.
    fn body(&mut self, mut statement: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        self.expect("{")?;
        while !self.accept("}") {
            if self.accept("option") || self.accept("reserved") {
                self.skip_statement()?;
            } else if !self.accept(";") {
                statement(self)?;
            }
        }
        Ok(())
    }

    fn message(&mut self) -> Result<Item> {
        let name = self.next()?.to_owned();
        let (mut members, mut nested) = (Vec::new(), Vec::new());
        self.body(|parser| {
            if parser.accept("message") {
                nested.push(parser.message()?);
            } else if parser.accept("enum") {
                nested.push(parser.enumeration()?);
            } else if parser.accept("oneof") {
                let (name, mut fields) = (parser.next()?.to_owned(), Vec::new());
                parser.body(|parser| parser.field().map(|field| fields.push(field)))?;
                members.push(Member::Oneof { name, fields });
            } else {
                members.push(Member::Field(parser.field()?));
            }
            Ok(())
        })
        .with_context(|| format!("in message {name}"))?;
        Ok(Item::Message(Message { name, members, nested }))
    }

    fn field(&mut self) -> Result<Field> {
        let (label, type_name) = match self.next()? {
            "optional" => (Label::Optional, self.next()?),
            "repeated" => (Label::Repeated, self.next()?),
            "map" => {
                self.expect("<")?;
                let key = self.next()?.to_owned();
                self.expect(",")?;
                let value = self.next()?;
                self.expect(">")?;
                (Label::Map { key }, value)
            }
            type_name => (Label::Singular, type_name),
        };
        let (name, number, options) = self.assignment()?;
        ensure!(!options.contains(&"packed"), "{name}: the option `packed` is not supported");
        let deprecated = options.windows(3).any(|option| option == ["deprecated", "=", "true"]);
        let tag = number.try_into().with_context(|| format!("{name}: negative tag"))?;
        Ok(Field { name, label, type_name: type_name.to_owned(), tag, deprecated })
    }

    fn enumeration(&mut self) -> Result<Item> {
        let (name, mut values) = (self.next()?.to_owned(), Vec::new());
        self.body(|parser| parser.assignment().map(|(name, number, _)| values.push((name, number))))
            .with_context(|| format!("in enum {name}"))?;
        Ok(Item::Enum(Enum { name, values }))
    }

    /// Parses `name = number [options];`, and returns the options as tokens.
    fn assignment(&mut self) -> Result<(String, i32, Vec<&'a str>)> {
        let name = self.next()?;
        self.expect("=")?;
        let number = self.next()?.parse().with_context(|| format!("{name}: invalid number"))?;
        let mut options = Vec::new();
        if self.accept("[") {
            while !self.accept("]") {
                options.push(self.next()?);
            }
        }
        self.expect(";")?;
        Ok((name.to_owned(), number, options))
    }
}

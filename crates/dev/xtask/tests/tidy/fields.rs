//! Checks the field names that product code writes as literals against the API schema.
//!
//! Indexing a `Value` with a misspelled name reads as "absent", which the compiler cannot detect. The check is lexical.
//! It finds `["name"]`, the methods in [`METHODS`], and the functions and closures that take a field name or path.
//! Consecutive lookups form a chain, which some type of the schema must have. The type at the start of a chain is not
//! known, so a real field of the wrong type passes. Literals such as `audit-id` or `tls.crt` are taken for map keys.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Names and chains that are not in the schema, grouped by where they come from.
const ALLOWED: &[(&str, &str)] = &[
    ("keys of resource lists, Secrets and ConfigMaps", "cpu memory expiration kubeconfig since"),
    ("cgroup v1 controllers", "cpuset"),
    ("a container's OCI configuration", "cgroupsPath"),
    ("containerd's verbose CRI status", "netNamespaceClosed pid processStatus runtimeSpec sandboxID"),
    ("kind's configuration, flags of `isopod cluster`", "nodes publish"),
    ("a misspelling in upstream's errors", "attachedRequired"),
    (
        "custom metrics API, kubelet stats",
        "windowSeconds inodesUsed interfaces logs network psi runtime swapAvailableBytes swapUsageBytes usedBytes",
    ),
    (
        "Gateway API",
        "allowCredentials allowedListeners allowedRoutes attachedListenerSets attempts backendRef backendRefs \
         backendRequest backoff certificateRefs codes controllerName cors denominator filters fraction frontend \
         frontendValidation gatewayClassName headers infrastructure kinds listeners matches maxAge method numerator \
         parametersRef parentRefs percent queryParams remove replaceFullPath replacePrefixMatch requestHeaderModifier \
         requestMirror requestRedirect responseHeaderModifier retry sectionName statusCode subjectAltNames \
         supportedFeatures targetRefs timeouts uri urlRewrite wellKnownCACertificates",
    ),
    (
        "OpenAPI, JSON Patch",
        "components consumes get in op operationId produces requestBody responses schemas schemes serverRelativeURL tags",
    ),
    ("OpenAPI v2", "allowEmptyValue authorizationUrl flow summary tokenUrl"),
    ("debug endpoints of API Priority and Fairness", "includeRequestDetails"),
    (
        "JWT, JWK, OIDC discovery",
        "_claim_names _claim_sources alg aud email_verified exp iat isopod iss issuer jti jwks_uri kid nbf node \
         serviceaccount sub use",
    ),
    (
        "kubeconfig and component configuration",
        "certificateAuthority cluster clusterDNS clusterDomain clusters context contexts ignoredResources imagePolicy \
         extension extensions httpCheckFrequency numaNode password staticPodURL staticPodURLHeader \
         maxContainerRestartPeriod shutdownGracePeriodSeconds staticManifestsDir tokenFile tracing users",
    ),
    (
        "arguments of scheduler plugins",
        "addedAffinity hardPodAffinityWeight ignoredResourceGroups minCandidateNodesAbsolute \
         minCandidateNodesPercentage requestedToCapacityRatio scoringStrategy shape",
    ),
    (
        "Gateway API resources",
        "backendtlspolicies gatewayclasses gateways grpcroutes httproutes listenersets referencegrants tcproutes \
         tlsroutes udproutes",
    ),
    ("Gateway API references", "caCertificateRefs clientCertificateRef perPort spec.from spec.to"),
    (
        "CNI",
        "cniVersion cniVersions disableCheck disableGC interface ipam msg plugins sandbox supportedVersions",
    ),
    (
        "OCI, CDI",
        "additionalGids apparmorProfile cwd hooks hugetlb linux.resources linux.resources.devices mountLabel mounts \
         noNewPrivileges oomScoreAdj process rootfsPropagation seccomp selinuxLabel User",
    ),
    ("verbose CRI status", "info"),
    ("Helm's record of a release", "manifest"),
    ("the snapshot API", "snapshotHandle volumeSnapshotRef"),
    ("k3s", "chart K3S_CONFIG_FILE"),
    ("kube-proxy's health response", "nodeEligible"),
    ("local-path provisioner", "nodePathMap sharedFileSystemPath storageClassConfigs"),
    ("continue tokens, snapshot keys", "form rv v"),
    ("query parameters, HTTP, environment", "cmd etag hash ok pretty query realm timeout"),
    (
        "upstream's paths in errors",
        "Controller initiatorname metadata.taints nodeSwapStatus persistentvolumesource PodController PodSignature \
         targetportal Type",
    ),
];

/// Methods whose first argument is a field name or a path.
const METHODS: &[(&str, Argument)] = &[
    ("contains_key", Argument::Name),
    ("field", Argument::Path),
    ("get", Argument::Name),
    ("get_mut", Argument::Name),
    ("get_or_insert_with", Argument::Name),
    ("meta", Argument::Name),
    ("pointer", Argument::Path),
    ("pointer_mut", Argument::Path),
    ("remove", Argument::Name),
    ("set", Argument::Name),
    ("set_meta", Argument::Name),
    ("touches", Argument::Path),
];

/// How a lookup reads a literal.
#[derive(Clone, Copy, PartialEq)]
enum Argument {
    /// As one field name or map key.
    Name,
    /// As `spec.replicas` or `/spec/replicas`.
    Path,
}

/// The types of the API, by `package:Name`.
#[derive(Default)]
struct Schema {
    /// The JSON fields of each type, with their types. Inlined types are flattened.
    types: BTreeMap<String, BTreeMap<String, FieldType>>,
}

#[derive(Clone)]
enum FieldType {
    /// A scalar or a named type, or a list of them.
    Named(String),
    /// A map, whose keys are not field names.
    Map(Box<FieldType>),
}

impl FieldType {
    fn parse(package: &str, text: &str) -> Self {
        let text = text.trim_start_matches(['*', '[', ']']);
        match text.strip_prefix("{}") {
            Some(values) => Self::Map(Box::new(Self::parse(package, values))),
            None if text.starts_with(char::is_uppercase) => Self::Named(format!("{package}:{text}")),
            None => Self::Named(text.to_owned()),
        }
    }
}

impl Schema {
    fn load() -> Self {
        let read = |name: &str| {
            let path = super::root().join("crates/protocols/api/facts").join(name);
            std::fs::read_to_string(path).expect("a table of types")
        };
        let table = read("types.txt") + &read("metrics-types.txt");
        let (mut schema, mut inlined) = (Self::default(), Vec::new());
        let (mut package, mut current) = ("", String::new());
        for line in table.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["P", key, ..] => package = key,
                ["T", name, ref flags @ ..] => {
                    current = format!("{package}:{name}");
                    let fields = schema.types.entry(current.clone()).or_default();
                    if flags.iter().any(|flags| flags.contains('k')) {
                        let string = FieldType::parse(package, "string");
                        fields.extend(["apiVersion", "kind"].map(|name| (name.to_owned(), string.clone())));
                    }
                }
                ["", name, _, text, ..] => match FieldType::parse(package, text) {
                    FieldType::Named(inner) if name.starts_with('@') => {
                        inlined.push((current.clone(), inner))
                    }
                    field => {
                        schema.types.entry(current.clone()).or_default().insert(name.to_owned(), field);
                    }
                },
                _ => {}
            }
        }
        // An inlined type may inline another one.
        for (outer, inner) in inlined.iter().chain(&inlined) {
            let fields = schema.types[inner].clone();
            schema.types.entry(outer.clone()).or_default().extend(fields);
        }
        schema
    }

    /// Whether some type has these fields, one inside the other.
    fn has(&self, chain: &[&str]) -> bool {
        let Some((first, rest)) = chain.split_first() else { return true };
        self.types.values().filter_map(|fields| fields.get(*first)).any(|field| self.contains(field, rest))
    }

    fn contains(&self, outer: &FieldType, chain: &[&str]) -> bool {
        let Some((first, rest)) = chain.split_first() else { return true };
        match outer {
            FieldType::Map(values) => self.contains(values, rest),
            FieldType::Named(name) => match self.types.get(name) {
                Some(fields) => fields.get(*first).is_some_and(|field| self.contains(field, rest)),
                // An embedded object may be of any type.
                None => (name == "raw" || name.starts_with("schema-or-")) && self.has(chain),
            },
        }
    }
}

/// Splits Rust source into words, punctuation and string literals with their quotes. Comments are dropped.
fn tokenize(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        let through =
            |end: &str, from: usize| rest[from..].find(end).map_or(rest.len(), |at| from + at + end.len());
        let length = if rest.starts_with("//") {
            through("\n", 2)
        } else if first == '"' {
            let mut escaped = false;
            let end = rest[1..].find(|c| {
                let closes = c == '"' && !escaped;
                escaped = c == '\\' && !escaped;
                closes
            });
            end.map_or(rest.len(), |at| at + 2)
        } else if rest.starts_with("'\\") {
            through("'", 3)
        } else if first == '\'' && rest.chars().nth(2) == Some('\'') {
            through("'", 1)
        } else if is_word_char(first) {
            let (word, after) = rest.split_at(rest.find(|c| !is_word_char(c)).unwrap_or(rest.len()));
            let hashes = after.len() - after.trim_start_matches('#').len();
            if matches!(word, "r" | "br" | "cr") && after[hashes..].starts_with('"') {
                through(&format!("\"{}", &after[..hashes]), word.len() + hashes + 1)
            } else {
                word.len()
            }
        } else {
            first.len_utf8()
        };
        if !first.is_whitespace() && !rest.starts_with("//") {
            tokens.push(&rest[..length]);
        }
        rest = &rest[length..];
    }
    tokens
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_word_char)
}

fn literal(token: &str) -> Option<&str> {
    token.strip_prefix('"')?.strip_suffix('"')
}

/// The index of the first of `ends` outside brackets, or of the bracket that closes the enclosing group.
fn end_of(tokens: &[&str], ends: &[&str]) -> usize {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        depth += i32::from(matches!(*token, "{" | "(" | "["));
        depth -= i32::from(matches!(*token, "}" | ")" | "]"));
        depth < 0 || (depth == 0 && ends.contains(token))
    });
    end.unwrap_or(tokens.len())
}

/// The tokens without `#[cfg(test)]` items, and the names of the test modules that are in other files.
fn without_tests<'a>(mut tokens: &[&'a str]) -> (Vec<&'a str>, Vec<&'a str>) {
    let (mut product, mut test_modules) = (Vec::new(), Vec::new());
    while let Some((first, rest)) = tokens.split_first() {
        if let ["#", "[", "cfg", "(", "test", ")", "]", item @ ..] = tokens {
            let (item, after) = item.split_at(item.len().min(end_of(item, &[";", "}"]) + 1));
            if let [.., "mod", name, ";"] = item {
                test_modules.push(*name);
            }
            tokens = after;
        } else {
            product.push(*first);
            tokens = rest;
        }
    }
    (product, test_modules)
}

/// The functions declared like `fn text(object: &Value, path: &str)`.
fn lookup_functions<'a>(tokens: &[&'a str]) -> Vec<&'a str> {
    let is_lookup = |signature: &[&str]| {
        let parameters = &signature[signature.iter().position(|token| *token == "(")? + 1..];
        let (first, rest) = parameters.split_at(end_of(parameters, &[","]));
        let [",", name, ":", second @ ..] = rest else { return None };
        let takes_value = first.iter().any(|token| matches!(*token, "Value" | "Map" | "At"));
        let takes_name = ["field", "fields", "key", "keys", "path", "pointer"].contains(name);
        Some(takes_value && takes_name && second[..end_of(second, &[","])].contains(&"str"))
    };
    let declarations = (1..tokens.len()).filter(|at| tokens[at - 1] == "fn");
    declarations.filter(|at| is_lookup(&tokens[*at..]) == Some(true)).map(|at| tokens[at]).collect()
}

/// The closures declared like `let text = |key| object[key].as_str()`, with the token range of their scope.
fn lookup_closures<'a>(tokens: &[&'a str]) -> Vec<(&'a str, std::ops::Range<usize>)> {
    let closure = |at: usize| {
        let ["let", name, "=", "|", parameter, rest @ ..] = &tokens[at..] else { return None };
        let looks_up = rest[..end_of(rest, &[";"])].windows(4).any(|window| match window {
            [before, "[", key, "]"] => key == parameter && is_expression_end(before),
            [method, "(", key, ")"] => key == parameter && ["field", "get", "pointer"].contains(method),
            _ => false,
        });
        looks_up.then(|| (*name, at..at + end_of(&tokens[at..], &[])))
    };
    (0..tokens.len()).filter_map(closure).collect()
}

/// Whether a `[` after this token indexes, and does not start an array.
fn is_expression_end(token: &str) -> bool {
    matches!(token, ")" | "]" | "?") || (is_word(token) && !["in", "let", "mut", "return"].contains(&token))
}

/// The names in a literal, without list indexes.
fn split(text: &str, argument: Argument) -> Vec<&str> {
    let names: Vec<&str> = match text.strip_prefix('/') {
        _ if argument == Argument::Name => vec![text],
        Some(pointer) => pointer.split('/').collect(),
        None if text.contains(['/', '-']) => vec![text],
        None => text.split('.').collect(),
    };
    names.into_iter().filter(|name| name.parse::<usize>().is_err()).collect()
}

/// The literals of an argument such as `&["a", "b"]`.
fn literal_list<'a>(tokens: &[&'a str]) -> Option<Vec<&'a str>> {
    let items = tokens.strip_prefix(&["&", "["])?;
    Some(
        items[..end_of(items, &[])]
            .split(|token| *token == ",")
            .map_while(|item| literal(item.first()?))
            .collect(),
    )
}

/// Parses an index or a method call with a literal, and returns its names and the tokens after it.
fn step<'a, 't>(tokens: &'t [&'a str]) -> Option<(Vec<&'a str>, &'t [&'a str])> {
    match tokens {
        ["[", name, "]", rest @ ..] => Some((vec![literal(name)?], rest)),
        // The method of `Formatter::debug_struct`.
        [".", "field", "(", _, ",", ..] => None,
        [".", method, "(", arguments @ ..] => {
            let (_, argument) = METHODS.iter().find(|(name, _)| name == method)?;
            let names =
                literal_list(arguments).or_else(|| Some(split(literal(arguments.first()?)?, *argument)))?;
            Some((names, arguments.get(end_of(arguments, &[]) + 1..)?))
        }
        _ => None,
    }
}

/// Appends the lookups that directly follow to `chain`, and returns the tokens after them.
fn extend<'a, 't>(chain: &mut Vec<&'a str>, mut tokens: &'t [&'a str]) -> &'t [&'a str] {
    loop {
        tokens = match tokens {
            ["?", rest @ ..] | [".", "as_object" | "as_object_mut", "(", ")", rest @ ..] => rest,
            ["[", index, "]", rest @ ..] if index.parse::<usize>().is_ok() => rest,
            [".", "and_then", "(", "|", parameter, "|", receiver, rest @ ..] if parameter == receiver => rest,
            _ => {
                let Some((names, rest)) = step(tokens) else { return tokens };
                chain.extend(names);
                rest
            }
        };
    }
}

/// The chains of literal names in a file. `functions` are the lookup functions of its crate.
fn chains<'a>(tokens: &[&'a str], functions: &[&str]) -> Vec<Vec<&'a str>> {
    let closures = lookup_closures(tokens);
    // A function of this file hides one of the same name in another file.
    let own = lookup_functions(tokens);
    let is_hidden = |name: &str| !own.contains(&name) && tokens.windows(2).any(|pair| pair == ["fn", name]);
    let functions: Vec<&str> = functions.iter().copied().filter(|name| !is_hidden(name)).collect();
    let mut chains = Vec::new();
    // The end of the last chain, whose later steps do not start chains of their own.
    let mut chain_end = 0;
    for at in 1..tokens.len() {
        let (before, rest) = (tokens[at - 1], &tokens[at..]);
        if at >= chain_end && is_expression_end(before) && step(rest).is_some() {
            let mut chain = Vec::new();
            chain_end = tokens.len() - extend(&mut chain, rest).len();
            chains.push(chain);
        } else if let [name, "(", arguments @ ..] = rest
            && before != "."
            && !matches!(tokens[..at], [.., owner, ":", ":"] if owner.starts_with(char::is_uppercase))
        {
            let argument = if closures.iter().any(|(closure, scope)| closure == name && scope.contains(&at)) {
                arguments
            } else if functions.contains(name)
                && let [",", second @ ..] = &arguments[end_of(arguments, &[","])..]
            {
                second
            } else {
                continue;
            };
            let texts = literal_list(argument).or_else(|| Some(vec![literal(argument.first()?)?]));
            chains.extend(texts.into_iter().flatten().map(|text| split(text, Argument::Path)));
        }
    }
    // A map key ends what can be checked.
    let names = |chain: Vec<&'a str>| chain.into_iter().take_while(|name| is_word(name)).collect::<Vec<_>>();
    chains.into_iter().map(names).filter(|chain| !chain.is_empty()).collect()
}

/// What must be in [`ALLOWED`] for a chain to pass: its unknown names, or else the chain itself.
fn unknown(schema: &Schema, chain: &[&str]) -> Vec<String> {
    if schema.has(chain) {
        return Vec::new();
    }
    let names: Vec<String> =
        chain.iter().filter(|name| !schema.has(&[name])).map(|name| (*name).to_owned()).collect();
    if names.is_empty() { vec![chain.join(".")] } else { names }
}

/// The `src` directories of the crates that use `isopod-api`, and its own, without development tools.
fn source_directories() -> Vec<PathBuf> {
    let crates = super::root().join("crates");
    let mut manifests = Vec::new();
    super::files(&crates, "toml", &mut manifests);
    manifests.retain(|path| path.ends_with("Cargo.toml") && !path.starts_with(crates.join("dev")));
    manifests.retain(|path| std::fs::read_to_string(path).expect("a manifest").contains("isopod-api"));
    manifests.iter().map(|path| path.with_file_name("src")).collect()
}

/// Calls `visit` with each chain in the product code of a crate.
fn for_each_chain(directory: &Path, mut visit: impl FnMut(&Path, &[&str])) {
    let mut paths = Vec::new();
    super::files(directory, "rs", &mut paths);
    let sources: Vec<String> =
        paths.iter().map(|path| std::fs::read_to_string(path).expect("a source")).collect();
    let (mut files, mut test_modules) = (Vec::new(), Vec::new());
    for (path, source) in paths.iter().zip(&sources) {
        let (tokens, modules) = without_tests(&tokenize(source));
        let is_root = ["lib.rs", "main.rs", "mod.rs"].iter().any(|name| path.ends_with(name));
        let parent = if is_root { path.with_file_name("") } else { path.with_extension("") };
        test_modules.extend(modules.iter().map(|name| parent.join(name)));
        files.push((path, tokens));
    }
    files.retain(|(path, _)| !test_modules.iter().any(|module| path.with_extension("").starts_with(module)));
    let functions: Vec<&str> = files.iter().flat_map(|(_, tokens)| lookup_functions(tokens)).collect();
    for (path, tokens) in &files {
        chains(tokens, &functions).iter().for_each(|chain| visit(path, chain));
    }
}

#[test]
fn literal_field_names_are_in_the_schema() {
    let schema = Schema::load();
    let allowed: BTreeSet<&str> = ALLOWED.iter().flat_map(|(_, names)| names.split_whitespace()).collect();
    let mut unused = allowed.clone();
    let (mut literals, mut faults) = (0, BTreeSet::new());
    for directory in source_directories() {
        for_each_chain(&directory, |path, chain| {
            literals += chain.len();
            for name in unknown(&schema, chain) {
                unused.remove(name.as_str());
                if !allowed.contains(name.as_str()) {
                    faults.insert(format!("{}: no API type has `{name}`", path.display()));
                }
            }
        });
    }
    println!("checked {literals} field names");
    assert!(literals > 1000, "found only {literals} field names: the check misses a way to index values");
    faults.extend(unused.iter().map(|name| format!("`{name}` is no longer used: remove it from ALLOWED")));
    let faults = Vec::from_iter(faults).join("\n");
    assert!(faults.is_empty(), "fix the typos, or list names from other schemas in ALLOWED:\n{faults}");
}

#[test]
fn typos_and_impossible_chains_are_caught() {
    let sample = r#"
        fn text<'v>(object: &'v Value, path: &str) -> &'v str {}
        fn correct(pod: &Value) {
            pod["spec"]["containers"][0]["resources"]["limits"]["cpu"];
            pod["spec"]["volumes"][0]["configMap"]["name"];
            pod.get("metadata")?.get("labels")?.get("app");
            headers.get("audit-id");
            for word in ["array"] {} // pod["comment"]
        }
        fn wrong(pod: &Value) {
            pod["spec"]["nodename"];
            pod.get("host_network");
            pod["status"]["template"];
            pod.get("spec").and_then(|spec| spec.get("podIP"));
            pod.pointer("/spec/containers/0/imag");
            at.field("spec").field("template.replicas");
            object.get(&["metadata", "lables"]);
            text(&pod, "status.phaze");
            let flag = |key| pod[key] == true;
            flag("hostPid");
        }
        #[cfg(test)]
        mod tests { fn test() { pod["inTest"]; } }
    "#;
    let schema = Schema::load();
    let (tokens, _) = without_tests(&tokenize(sample));
    let chains = chains(&tokens, &lookup_functions(&tokens));
    let caught: Vec<String> = chains.iter().flat_map(|chain| unknown(&schema, chain)).collect();
    assert_eq!(
        caught.join(" "),
        "nodename host_network status.template spec.podIP imag spec.template.replicas lables phaze hostPid"
    );
}

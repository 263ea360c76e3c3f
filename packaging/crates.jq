# Reads the lines of `cargo tree --prefix depth`, and gives the crates as components; see scripts/components.
# $metadata is the output of `cargo metadata`, and $lock is Cargo.lock.

def purl: "pkg:cargo/\(.name)@\(.version | @uri)";
# Crates whose manifest names only a file.
def license: .license // {"rust-criu": "MIT"}[.name] // error("\(.name) \(.version) names no licence");

($metadata[0].packages | INDEX(purl)) as $packages
| ($lock / "[[package]]"
    | map(capture("name = \"(?<name>.*)\"\nversion = \"(?<version>.*)\"\n.*\nchecksum = \"(?<sha256>.*)\""))
    | INDEX(purl)) as $locked
| reduce (inputs | capture("^(?<depth>[0-9]+)(?<name>[^ ]+) v(?<version>[^ ]+)")) as $line ({path: [], edges: {}};
    ($line | purl) as $crate
    | .path = .path[:$line.depth | tonumber]
    | .edges[$crate] += []
    | if .path == [] then . else .edges[.path[-1]] += [$crate] end
    | .path += [$crate])
| .edges | to_entries
| map(.key as $purl | (.value | unique) as $dependencies | $packages[$purl] | {
    name,
    version,
    # "/" is Cargo's old way to write OR.
    license: (license | gsub(" */ *"; " OR ")),
    purl: $purl,
    own: (.source == null),
    source: (if .source then "https://crates.io/api/v1/crates/\(.name)/\(.version)/download" else "NOASSERTION" end),
    sha256: $locked[$purl].sha256,
    dependencies: $dependencies,
    directory: (.manifest_path | rtrimstr("/Cargo.toml")),
    authors: (.name as $name | .authors | if . == [] then "the authors of \($name)" else join(", ") end)
})

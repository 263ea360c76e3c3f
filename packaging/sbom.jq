# Gives the SBOM of a binary, as SPDX 2.3, from the output of scripts/components.
# $arch, $commit and $sha256 describe the binary, and $created is the time of the release.

def id: "SPDXRef-" + gsub("[^A-Za-z0-9.]+"; "-");
def relationship($from; $type; $to): {spdxElementId: $from, relationshipType: $type, relatedSpdxElement: $to};

(.[] | select(.name == "isopod")) as $isopod
| [.[].dependencies[]] as $reached
| {
    spdxVersion: "SPDX-2.3",
    dataLicense: "CC0-1.0",
    SPDXID: "SPDXRef-DOCUMENT",
    name: "isopod-\($isopod.version)-linux-\($arch)",
    # Unique for each binary, and the same for each build of it.
    documentNamespace: "urn:uuid:\($sha256 | "\(.[:8])-\(.[8:12])-8\(.[13:16])-8\(.[17:20])-\(.[20:32])")",
    creationInfo: {created: $created, creators: ["Organization: The isopod authors"]},
    packages: map({
        SPDXID: (.purl | id),
        name,
        versionInfo: .version,
        downloadLocation: .source,
        filesAnalyzed: false,
        licenseDeclared: .license,
        licenseConcluded: "NOASSERTION",
        copyrightText: "NOASSERTION",
        externalRefs: [{referenceCategory: "PACKAGE-MANAGER", referenceType: "purl", referenceLocator: .purl}]
    } + if .purl == $isopod.purl then {
        primaryPackagePurpose: "APPLICATION",
        packageFileName: "isopod",
        sourceInfo: "built from commit \($commit)",
        checksums: [{algorithm: "SHA256", checksumValue: $sha256}]
    } elif .sha256 then {
        checksums: [{algorithm: "SHA256", checksumValue: .sha256}]
    } else {} end
    # A scanner would take the workspace's crates for those of the same name on crates.io.
    | if .downloadLocation == "NOASSERTION" then
        .externalRefs[0].referenceLocator |= sub("^pkg:cargo/"; "pkg:generic/")
      else . end
    # The SPDX project's validator rejects top-level domains of more than five letters. The purl locates the package too.
    | .downloadLocation |= if test("://[^/]*\\.[a-z]{6,}/") then "NOASSERTION" else . end),
    relationships: [
        relationship("SPDXRef-DOCUMENT"; "DESCRIBES"; $isopod.purl | id),
        (.[] | (.purl | id) as $from | .dependencies[] | relationship($from; "DEPENDS_ON"; id)),
        # What is not a crate.
        (([.[].purl] - $reached - [$isopod.purl])[] | relationship($isopod.purl | id; "CONTAINS"; id))
    ]
}

# Gives the text of THIRD-PARTY-NOTICES from an array of outputs of scripts/components.

def heading: "\n" + "=" * 100 + "\n" + . + "\n" + "=" * 100 + "\n";
def label_of: "\(.name) \(.version)";

(add | map(select(.own | not)) | unique_by([.name, .version])) as $components
| "Third-party notices for isopod

isopod is licensed under the Apache License, Version 2.0. Its binary contains the components that are listed below,
each under its own licence. They are unmodified, except that style-mod and @xterm/xterm are patched to add their
styles in a way that the web console's Content Security Policy allows.

The GNU C Library (glibc) and libseccomp are linked statically, and are covered by the GNU Lesser General Public
License, version 2.1, whose text is below. You may modify them, link isopod with your modified versions, and reverse
engineer isopod to debug such modifications. isopod's complete source code lets you do that: `isopod version` prints
the commit, and `make build` links with the libc.a and libseccomp.a that the C compiler finds. The source code of the
libraries is that of the distribution's packages with the names and versions below: `apt-get source NAME=VERSION`.",

("Components, their licences, and where to get their source code" | heading),
($components[] | "\(label_of): \(.license)" + if .source == "NOASSERTION" then "" else "\n    \(.source)" end),

# Many components have the same text, which is printed once.
([$components[] | {user: label_of, text: (.texts[] | split("\r") | join(""))}]
    | group_by(.text) | sort_by(.[0].user)[]
    | ("Applies to:\n" + (map("    " + .user) | unique | join("\n")) | heading), .[0].text)

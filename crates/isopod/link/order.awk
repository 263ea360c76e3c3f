# Converts between the symbols of one binary and a list of functions that also fits later ones. Both commands read the
# output of `nm --print-size --radix=d` first.
#
#   awk -v command=list -f order.awk SYMBOLS ADDRESSES   prints the list for the functions at these addresses
#   awk -v command=symbols -f order.awk SYMBOLS LIST     prints the symbols that the list stands for, in its order
#
# A symbol ends in a hash that changes with any dependency, so a line of the list has a name without it. A generic function
# has hundreds of instances of one name, which the size in the line tells apart. If none has that size, the code has
# changed, and the line stands for those of the nearest size. A line whose name is gone is skipped.

function name_of(symbol) {
    sub(/\.llvm\.[0-9]+$/, "", symbol)
    sub(/17h[0-9a-f]+E$/, "", symbol)
    # The standard library's symbols have the hashes of their crates.
    if (symbol ~ /^_R/) gsub(/Cs[0-9A-Za-z]+_/, "C", symbol)
    sub(/^_ZN/, "", symbol)
    # Whole names would double the list and select the same functions.
    return length(symbol) <= 56 ? symbol : substr(symbol, 1, 20) "~" substr(symbol, length(symbol) - 34)
}

function distance(a, b) {
    return a > b ? a - b : b - a
}

FILENAME == ARGV[1] {
    if (NF != 4 || $3 !~ /^[tTwWi]$/) next
    name = name_of($4)
    line = name " " ($2 + 0)
    if (!count[line]++) sizes[name] = sizes[name] " " ($2 + 0)
    symbols[line] = symbols[line] $4 "\n"
    if (command == "list") lines_at[$1 + 0] = lines_at[$1 + 0] line "\n"
    next
}

# Of the functions that the linker has folded into one, the line that selects the fewest others.
command == "list" {
    best = ""
    for (i = split(lines_at[$1 + 0], lines, "\n") - 1; i > 0; i--) {
        if (best == "" || count[lines[i]] < count[best]) best = lines[i]
    }
    if (best != "" && !printed[best]++) print best
}

command == "symbols" && ($1 in sizes) {
    best = $2
    if (!(($1 " " best) in count)) {
        i = split(sizes[$1], candidates, " ")
        for (best = candidates[i]; i > 0; i--) {
            if (distance(candidates[i], $2) < distance(best, $2)) best = candidates[i]
        }
    }
    if (!printed[$1 " " best]++) printf "%s", symbols[$1 " " best]
}

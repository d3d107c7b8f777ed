# shellcheck shell=bash
# The manual as a script. A block that begins with ```sh h1 h2 runs on h1, then on h2. It has to succeed, unless it ends
# with a comment like `# exits with 1`. A ```text block directly below it is its output, in which … stands for any text.

block() { # Print the block that begins in line $2 of page $1.
    awk -v first="$2" 'NR > first { if (/^```/) exit; print }' "$1"
}

next_commands() { # Print the line and the hosts of the first block after line $3, in the sections $2 of page $1.
    awk -v wanted="$2" -v after="$3" '/^```/ { is_code = !is_code } !is_code && /^#+ / { is_wanted = $0 ~ wanted }
        is_wanted && NR > after && sub(/^```sh /, "") { print NR, $0; exit }' "$1"
}

# $1: page, $2: which sections, by their headings, $3: the hosts that do what is for h2 [h2], $4: the same for h1 [h1].
# OWN_VALUES is a script for sed, which puts the reader's values in place of the page's.
follow() {
    local line=0 marks mark host text expected
    local -A hosts_for=([h2]=${3:-h2} [h1]=${4:-h1})
    [ -n "$(next_commands "$1" "$2" 0)" ] || fail "$1 has no commands under a heading like '$2'"
    while read -r line marks < <(next_commands "$1" "$2" "$line"); do
        for mark in $marks; do
            for host in ${hosts_for[$mark]:-$mark}; do
                text=$(block "$1" "$line" | sed "${OWN_VALUES:-}")
                [[ $text != *'plait docker move'* ]] || before_move "$host"
                say "$1:$line on $host"$'\n'"$text"$'\n'
                [[ $text != *TOKEN* ]] || text=${text/TOKEN/${TOKEN:-$(token ${TOKEN_OPTIONS:-})}}
                expected=$(sed -n '$s/.*# exits with //p' <<<"$text")
                exits_with "${expected:-0}" "$host" "$text" || fail "$1:$line did not exit with ${expected:-0} on $host"
                [ -z "${compares_output:-}" ] || compare_output "$1" "$line"
            done
        done
    done
}

before_move() { :; } # $1: a host; a kind of trial may change it here.

walk() { compares_output=yes follow "$@"; } # The same, on hosts that are in the state that the page describes.

exits_with() { # $1: a status, $2: host or laptop, $3: commands, whose output is kept in a file
    if [ "$2" = laptop ]; then on_laptop "$3"; else on "$2" <<<"$3"; fi 2>&1 | tee "$place/output"
    [ "${PIPESTATUS[0]}" = "$1" ]
}

blurred() { tr -s '[:space:]' ' ' | sed -E 's/[0-9]+/0/g; s/^ | $//g'; } # Addresses, times and widths vary.

compare_output() { # $1: page, $2: the line of the commands that have run last. RECORD=yes rewrites an output that differs.
    local first=$(($2 + $(block "$1" "$2" | wc -l) + 3)) pattern
    [ "$(sed -n ${first}p "$1")" = '```text' ] || return 0
    pattern=$(block "$1" $first | blurred | sed -E 's/[[\\.*+?(){|^$]/\\&/g; s/ ?… ?/.*/g')
    [[ ! $(blurred <"$place/output") =~ ^$pattern$ ]] || return 0
    [ -n "${RECORD:-}" ] || fail "$1:$first shows another output: if the one above is right, run this with RECORD=yes"
    say "$1:$first is recorded anew"
    sed -i -e 's/[[:space:]]*$//' -e '$a\' "$place/output"
    sed -i -e "${first}r $place/output" -e "$((first + 1)),$((first + $(block "$1" $first | wc -l)))d" "$1"
}

# shellcheck shell=bash
# Functions for the other scripts. All run in the directory of the recording, which has the deployment in d/.

anna() { quorate --identity anna "$@"; }
bo() { quorate --identity bo "$@"; }
carol() { quorate --identity carol "$@"; }

# keep NAME FIELD: stores the first FIELD of the JSON on standard input in the file NAME.
keep() { grep -oE "\"$2\":\"[^\"]+\"" | sed -n 1p | cut -d '"' -f 4 >"$1"; }

# says PATTERN COMMAND...: fails unless the command prints the pattern. Its exit code does not count.
says() {
    local output
    output=$("${@:2}" 2>&1) || true
    grep -qE -- "$1" <<<"$output" || { echo "'${*:2}' does not say '$1': $output" >&2 && return 1; }
}

# lacks PATTERN COMMAND...: fails unless the command succeeds without printing the pattern.
lacks() {
    local output
    output=$("${@:2}") || return
    [[ ! $output =~ $1 ]] || { echo "'${*:2}' says '$1': $output" >&2 && return 1; }
}

# has_texts CHAT WORD...: fails unless Anna reads exactly the messages "text WORD" in the chat.
has_texts() { anna message history "$(<"$1")" | grep -oE 'text [a-z]+' | diff - <(printf 'text %s\n' "${@:2}"); }

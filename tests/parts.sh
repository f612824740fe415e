# shellcheck shell=bash
# Shared by tests/nightly.sh and tests/release.sh: runs the functions `part_NAME` of a script, and keeps their results.
# The comment at the top of that script lists its parts.

# shellcheck source=.ci/common.sh
source .ci/common.sh
export CI=true

# Selects the packaged node, and tools of the profile `nightly`, for the rest of the part.
use_package() {
    install_packaging_tools
    tests/programs.sh
    export QUORATE_BIN=$PWD/target/programs
}

# Only builds with debug assertions have failpoints, planted faults and a simulated next version.
harness() {
    cargo build --locked --profile nightly -p quorate -p quorate-node -p quorate-jepsen
    target/nightly/quorate-jepsen "$@" --jobs "${JOBS:-$(nproc)}"
}

# Only a custodian that has to lie runs the program of the profile `nightly`.
release_harness() {
    use_package
    QUORATE_DEBUG_NODE=$PWD/target/nightly/quorate-node harness "$@"
}

commit() { echo "$(git rev-parse --short=8 HEAD)$([ -z "$(git status --porcelain)" ] || echo -modified)"; }

# print_table DIR PART...: prints the newest line of each part in results.tsv.
print_table() {
    local part result commit start seconds
    printf '| %s |\n' 'part | result | commit | start (UTC) | minutes, with its build' '--- | --- | --- | --- | ---'
    for part in "${@:2}"; do
        read -r _ result commit start seconds < <(awk -v part="$part" '$1 == part { line = $0 } END { print line }' "$1/results.tsv")
        echo "| \`$part\` | ${result:-not run} | $commit | ${start/T/ } | ${seconds:+$(((seconds + 59) / 60))} |"
    done
}

# run_part DIR PART: records the result, and adds the part to $failed_parts if it fails.
run_part() {
    local commit start started=$SECONDS result=passed
    commit=$(commit) start=$(date -u +%FT%R)
    # In a condition, bash would ignore `set -e` within the part.
    set +e
    (set -e; "part_$2") 2>&1 | tee "$1/$2-$start.log"
    [ "${PIPESTATUS[0]}" -eq 0 ] || result=failed failed_parts+=" $2"
    set -e
    [ "$(commit)" = "$commit" ] || commit=${commit%-modified}-modified
    printf '%s\t%s\t%s\t%s\t%s\n' "$2" "$result" "$commit" "$start" $((SECONDS - started)) | tee -a "$1/results.tsv"
}

# run_parts SCRIPT DIR TOOLS [ARGUMENT...]: handles the command line of SCRIPT. TOOLS names the Debian packages that it needs.
run_parts() {
    local script=$1 dir=$2 tools all parts=("${@:4}") part failed_parts=
    read -ra tools <<<"$3"
    mapfile -t all < <(sed -n '2,/^set /s/^#   \([a-z-]\+\)  .*/\1/p' "$script")
    mkdir -p "$dir"
    touch "$dir/results.tsv"
    case ${parts[*]} in
    '') parts=("${all[@]}") ;;
    --table) print_table "$dir" "${all[@]}" && return ;;
    esac
    for part in "${parts[@]}"; do
        declare -F "part_$part" >/dev/null && continue
        sed -n '2,/^set /s/^# \?//p' "$script"
        [ "$part" != --help ] || return 0
        echo "There is no part '$part'. Choose from the list above." >&2
        return 2
    done

    trap summary EXIT
    phase "tools" install_tools "${tools[@]}"
    for part in "${parts[@]}"; do phase "$part" run_part "$dir" "$part"; done
    current_phase=${failed_parts# }
    [ -z "$failed_parts" ]
}

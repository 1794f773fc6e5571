# Variables and functions of the test scripts. Sourcing it changes to the repository's root.
set -euo pipefail
script=$(realpath "$0")
cd -P "$(dirname "${BASH_SOURCE[0]}")/../.."
# CI runs in a fresh clone, in which every file is new to Cargo. So the script continues in a
# checkout of the same commit in the cache. Git rewrites only the files that differ from the last
# run's, and Cargo compiles only what depends on them.
if [[ -n ${CI:-} && -z ${CARGO_TARGET_DIR:-} && -z $(git status --porcelain) ]]; then
    cache=${XDG_CACHE_HOME:-$HOME/.cache}/trousseau
    git init --quiet "$cache/checkout"
    git -C "$cache/checkout" fetch --quiet --update-shallow "$PWD" HEAD
    git -C "$cache/checkout" checkout --quiet --force FETCH_HEAD
    git -C "$cache/checkout" clean --quiet -fdx --exclude='/qemu-tests/**/__pycache__'
    CARGO_TARGET_DIR=$cache/target exec "$cache/checkout/${script#"$PWD"/}" "$@"
fi
target=${CARGO_TARGET_DIR:-$PWD/target}
venv=$target/qemu-tests/venv
programs=$target/qemu-tests/bin # Node.js, if the host lacks a recent one
PATH=$programs:$PATH
launchers=services/applications/activation/launchers

cpu_ticks() { # of this computer since its boot: busy, and all
    awk '$1 == "cpu" { busy = $2 + $3 + $4 + $7 + $8; printf "%.0f %.0f\n", busy, busy + $5 + $6 + $9 }' /proc/stat
}

step_times=()
step() { # step TITLE COMMAND...: runs the command, and prints how long it took and how busy the CPUs were
    local title=$1 begin=$SECONDS status=0 before after
    shift
    printf '\n== %s\n' "$title"
    read -ra before < <(cpu_ticks)
    "$@" || status=$?
    read -ra after < <(cpu_ticks)
    local busy=$((100 * (after[0] - before[0]) / (after[1] - before[1] + 1)))
    step_times+=("$(printf '%5d s, CPUs %3d%% busy: %s' $((SECONDS - begin)) "$busy" "$title")")
    printf '== %s\n' "${step_times[-1]}"
    return "$status"
}

print_step_times() {
    printf '\n== all steps: %d s\n' "$SECONDS"
    printf '%s\n' "${step_times[@]}"
}

# Python clients use much of the tests' CPU time. The distribution's interpreter is built with
# profile-guided optimisation, which one from pyenv lacks.
create_venv() { # create_venv DIRECTORY
    local python=/usr/bin/python3
    "$python" -c 'import ensurepip, sys; assert sys.version_info >= (3, 11)' 2>/dev/null || python=python3
    "$python" -m venv "$1"
}

# For the scripts that build everything once.
use_lean_builds() {
    export CARGO_INCREMENTAL=0           # its files cost time and 25 GB, and only the next change would use them
    export CARGO_PROFILE_DEV_DEBUG=false # a panic names its line without it
}

# The seed repeats the same random cases, so that a failure comes from a change; `cargo test` alone
# draws new ones.
quick_checks() {
    step "formatting" cargo fmt --all --check
    step "the simulation's planted bugs still apply" git apply --check -C1 qemu-tests/simulation/planted-bugs.patch
    step "lints of Python" "$venv/bin/ruff" check --quiet --no-cache
    step "types of Python" "$venv/bin/mypy" --strict --cache-dir "$target/qemu-tests/mypy" "$launchers" benches/{beside_docker,beside_patroni,generated_site,real_clients}.py services/operator/apps/recipes/mail/*.py services/operator/apps/recipes/matrix/*.py packaging/manual packaging/*.py
    step "lints, unit and property tests" env PROPTEST_RNG_SEED=1 qemu-tests/unit-tests.py
}

# A node that is killed leaves its cgroups for its next start. The harness removes them, except those
# of its last nodes and of an interrupted run. Nodes that still have a process are skipped.
remove_cgroups_of_killed_nodes() {
    local node
    for node in /sys/fs/cgroup/{,memory/,pids/,cpu/,blkio/}trousseau-*/; do
        [[ -w $node ]] || continue
        grep -rqs . --include=cgroup.procs "$node" || find "$node" -type d -delete 2>/dev/null || true
    done
}

# `status` reports a disk with less than 5 % free, and many tests expect no finding.
require_free_space() {
    local directory=${TMPDIR:-/tmp} size free needed
    read -r size free < <(df --block-size=1G --output=size,avail "$directory" | tail -n 1)
    needed=$((size / 20 + 5))
    ((free >= needed)) && return
    echo "the tests need $needed GiB of free space in $directory, which has $free GiB" >&2
    return 1
}

end_to_end_tests() { # end_to_end_tests WORKERS PYTEST-ARGUMENTS...; harness/schedule.py assigns the files
    remove_cgroups_of_killed_nodes
    "$venv/bin/pytest" qemu-tests --no-loadscope-reorder --durations=30 -n "$@"
}

# Sourced by the other scripts, never run. Makes sure that .venv in the project root holds exactly what
# the lock files say, and puts it first on PATH.
#
#   . "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/_setup.sh"
#   setup runtime      # what the programs need
#   setup dev          # and what the tests need
#   show_help "$@"     # prints the comment at the script's beginning, where that is asked for
#
# Sets ROOT (the project's folder) and PYTHON (.venv's interpreter). Leaves with status 2 and a sentence
# when it cannot. LEDGERD_PYTHON names an interpreter to use instead of the one on PATH.
# shellcheck shell=bash

ROOT=$(dirname "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")")
PYTHON=$ROOT/.venv/bin/python
PYTHON_VERSION=$(<"$ROOT/.python-version")
_MARK=$ROOT/.venv/.installed # line 1: what it was built from; line 2: pyproject; line 3: runtime or dev
_LONG_S=5                    # a step that takes longer says every so many seconds what it is at

# show_help ARGUMENT...: print the comment at the beginning of the script and leave, if --help or -h is among them.
show_help() {
    case " $* " in
        *' --help '* | *' -h '*) print_help && exit 0 ;;
    esac
}

print_help() {
    sed -n '2,/^[^#]/s/^# \{0,1\}//p' "${BASH_SOURCE[-1]}"
}

# setup KIND: return at once when .venv is up to date, else build it.
setup() {
    local kind=$1
    if ! _up_to_date "$kind"; then
        # A subshell, so that its traps and its lock end with it.
        (_build "$kind") || exit $?
    fi
    export VIRTUAL_ENV=$ROOT/.venv PATH=$ROOT/.venv/bin:$PATH
    unset PYTHONHOME
}

_up_to_date() {
    local base project kind
    [ -x "$PYTHON" ] && [ -r "$_MARK" ] || return 1
    { read -r base && read -r project && read -r kind; } <"$_MARK" || return 1
    [ "$base" = "$(_base)" ] && [ "$project" = "$(_project)" ] || return 1
    [ "$kind" = "$1" ] || [ "$kind" = dev ]
}

# What .venv must be built anew for: other locks, another place, another interpreter.
_base() {
    {
        echo "$ROOT" "${LEDGERD_PYTHON:-}"
        "$PYTHON" -c 'import sys; print(sys.version, sys.base_prefix)' 2>&1
        cat "$ROOT/.python-version" "$ROOT/requirements.lock" "$ROOT/requirements-dev.lock"
    } | sha256sum
}

# What the project must be installed anew for: its entry points, packages and compiled modules.
_project() {
    {
        find "$ROOT/pyproject.toml" "$ROOT/setup.py" "$ROOT/ledger" "$ROOT/ledgerd" -name '*.toml' -o -name setup.py |
            LC_ALL=C sort | xargs -d '\n' cat
        _compiled "source_digest()"
    } | sha256sum
}

# _compiled CALL: print the result of a function of ledger.compiled.
_compiled() {
    "$PYTHON" -I -S -B -c "import sys; sys.path.insert(0, sys.argv[1]); from ledger import compiled; print(compiled.$1)" "$ROOT"
}

_say() {
    printf '%s\n' "$*" >&2
}

_build() {
    local kind=$1 started=$SECONDS base='' project='' old='' reason
    _LOG=$(mktemp) || exit 2
    _CHILD=
    trap 'rm -f "$_LOG"' EXIT
    trap '_stop_child; exit 130' INT
    trap '_stop_child; exit 143' TERM HUP
    # Two scripts started together: the second waits, and finds the work done. The lock is on the folder
    # itself, so nothing is left behind.
    if command -v flock >/dev/null; then
        exec 9<"$ROOT"
        flock -n 9 || { _say "Waiting for another script to finish setting up .venv ..." && flock 9; }
        _up_to_date "$kind" && return 0
    fi

    { read -r base && read -r project && read -r old; } 2>/dev/null <"$_MARK"
    # An interruption from here on leaves no mark: the next run then starts over.
    rm -f "$_MARK"
    if [ -x "$PYTHON" ] && [ "$base" = "$(_base)" ]; then
        [ "$old" = dev ] && kind=dev
        _install "$kind" || _failed
    else
        _find_interpreter
        _say "Setting up .venv with $(_version "$_FOUND"); the first time takes about a minute ..."
        rm -rf "$ROOT/.venv"
        _step "creating .venv" "$_FOUND" -m venv "$ROOT/.venv" && _install "$kind" || _failed
    fi
    # Written whole or not at all: a half-written mark would never match.
    printf '%s\n%s\n%s\n' "$(_base)" "$(_project)" "$kind" >"$_MARK.new" && mv "$_MARK.new" "$_MARK"
    reason=$(_compiled "why_uncompiled()")
    [ -z "$reason" ] || _say "The rules run uncompiled: $reason. To see why, run: .venv/bin/python setup.py build_ext --inplace"
    _say ".venv is ready ($(_version "$PYTHON"), $((SECONDS - started)) s)."
}

_install() {
    local lock=$ROOT/requirements.lock
    [ "$1" = dev ] && lock=$ROOT/requirements-dev.lock
    _pip "installing the packages in ${lock##*/}" --require-hashes --only-binary :all: -r "$lock" &&
        _pip "installing the project" --no-deps --no-build-isolation --editable "$ROOT"
}

_pip() {
    local what=$1
    shift
    # A user's own settings for where packages go would defeat the virtual environment.
    _step "$what" env -u PYTHONPATH -u PYTHONHOME -u PIP_TARGET -u PIP_PREFIX PIP_USER=0 PIP_REQUIRE_VIRTUALENV=0 \
        "$PYTHON" -m pip install --disable-pip-version-check --no-input --progress-bar off "$@"
}

# _step WHAT COMMAND...: run quietly; when it takes long, say what it is at.
_step() {
    local what=$1 next=$((SECONDS + _LONG_S)) status=0
    shift
    "$@" >"$_LOG" 2>&1 </dev/null 9<&- &
    _CHILD=$!
    while kill -0 "$_CHILD" 2>/dev/null; do
        sleep 0.1
        if ((SECONDS >= next)); then
            next=$((SECONDS + _LONG_S))
            _say "  $what ... $(tail -n 1 "$_LOG" | sed 's/^ *//' | cut -c 1-80)"
        fi
    done
    wait "$_CHILD" || status=$?
    _CHILD=
    return "$status"
}

_stop_child() {
    [ -z "$_CHILD" ] || { kill "$_CHILD" && wait "$_CHILD"; } 2>/dev/null
}

_failed() {
    tail -n 20 "$_LOG" >&2
    if grep -qE "$_NETWORK_TROUBLE" "$_LOG"; then
        _say "Setting up .venv failed: the package index could not be reached. Check the network and run this again."
    else
        _say "Setting up .venv failed; see the error above. Run this command again to start over."
    fi
    exit 2
}
_NETWORK_TROUBLE='NewConnectionError|ConnectionError|ConnectTimeout|ReadTimeout|ProxyError|SSLError|name resolution'

# check_wheels UV: fail unless requirements.lock installs without a compiler on each supported architecture.
check_wheels() {
    local machine
    for machine in x86_64 aarch64; do
        "$1" pip install --quiet --dry-run --python "$(dirname "$1")/python" --target "$(dirname "$1")/unused" \
            --python-platform "$machine-manylinux_2_28" --python-version "$PYTHON_VERSION" \
            --require-hashes --only-binary :all: -r "$ROOT/requirements.lock" ||
            { _say "requirements.lock cannot be installed on $machine" && return 1; }
    done
}

_version() {
    "$1" -c 'import platform, sys; print("Python", platform.python_version(), "for", platform.machine())'
}

# Set _FOUND to an interpreter of the version in .python-version; explain and leave when there is none.
_find_interpreter() {
    local names=("python$PYTHON_VERSION" python3 python) name verdict notes=''
    [ -z "${LEDGERD_PYTHON:-}" ] || names=("$LEDGERD_PYTHON")
    for name in "${names[@]}"; do
        _FOUND=$(command -v "$name") && verdict=$("$_FOUND" -I -c "$_PROBE" "$PYTHON_VERSION" 2>/dev/null) || continue
        # An activated .venv is about to be deleted, so its link to the interpreter is of no use.
        [[ $_FOUND != "$ROOT"/.venv/* ]] || _FOUND=$(readlink -f "$_FOUND")
        [ "$verdict" != ok ] || return 0
        notes+="  $_FOUND: $verdict"$'\n'
    done
    _say "No usable Python $PYTHON_VERSION found${LEDGERD_PYTHON:+ at LEDGERD_PYTHON=$LEDGERD_PYTHON}." \
        "Install it with its venv module: see docs/start/install.md."
    printf '%s' "$notes" >&2
    exit 2
}

# Prints "ok" if the interpreter has the version in its argument, or what is wrong.
_PROBE='
import sys
version = "%d.%d" % sys.version_info[:2]
if sys.implementation.name != "cpython" or version != sys.argv[1]:
    print("is", sys.implementation.name, version)
else:
    try:
        import ensurepip, venv
        print("ok")
    except ImportError as error:
        print(f"Python {version} lacks {error.name}: apt install python{version}-venv")
'

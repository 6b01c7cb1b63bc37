# shellcheck shell=bash
# What trial-node and trial-service share.
set -Eeuo pipefail
cd /trial
export LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive
# shellcheck disable=SC2034 # the trials use them
API=http://127.0.0.1:8080 AGENT=http://127.0.0.1:8090 NUMBER=+442079460001
trap 'systemctl exit $?' EXIT # the system ends with this, and with its status
trap 'echo "FAILED at line $LINENO: $BASH_COMMAND"; journalctl --no-pager -n 40 -u "ledger*"' ERR

step() {
    echo "== $*"
}

apt() {
    apt-get -qq -o Dpkg::Use-Pty=0 --no-install-recommends "$@" >apt.log 2>&1 || { cat apt.log && return 1; }
    grep -vE '^(\(Reading|Selecting|Preparing|Unpacking|Removing|debconf)' apt.log || true
}

install_package() {
    apt install "./$1"
    ledgerd --version
}

call() {
    cat <<CDR
{"method": "INVITE", "call_id": "$1@trial.example", "from_tag": "a", "to_tag": "b", "cseq": "1",
 "setup_time": "$(($2 - 65)).000000", "start_time": "$(($2 - 60)).000", "end_time": "$(($2 - 30)).000",
 "duration": "30.000", "from": "sip:$NUMBER@carrier.example", "to": "sip:+12025550101@carrier.example",
 "ruri": "sip:+12025550101@198.51.100.7", "src_ip": "192.0.2.1", "sip_code": "200", "sip_reason": "OK", "bye_from": "a"}
CDR
}

wait_for() {
    local left=240 # a restored node waits two minutes before it signs
    until bash -c "$2" >/dev/null 2>&1; do
        ((left--)) || { echo "timed out after four minutes waiting for $1" && return 1; }
        sleep 1
    done
}

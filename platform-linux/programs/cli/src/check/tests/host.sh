# Functions that make a folder look like a host. The folder is the working directory.
set -eu
R=$PWD

# put FILE TEXT
put() { mkdir -p "$(dirname "$1")"; printf '%b\n' "$2" >"$1"; }

# link NAME TARGET
link() { mkdir -p "$(dirname "$1")"; ln -sfn "$R/$2" "$1"; }

# program NAME SCRIPT
program() { put "sbin/$1" "#!/bin/sh\n$2"; chmod +x "sbin/$1"; }

# says NAME LINES: a program that prints these lines
says() { put "sbin/$1.says" "$2"; program "$1" 'cat "$0.says"'; }

# disk NAME [PLACE]
disk() {
    mkdir -p dev "sys/devices/${2:-.}/$1"
    link "sys/class/block/$1" "sys/devices/${2:-.}/$1"
    link "sys/dev/block/$1" "sys/devices/${2:-.}/$1"
    [ -e "dev/$1" ] || truncate -s 8M "dev/$1"
}

# fact DISK/FILE TEXT
fact() { put "sys/class/block/$1" "$2"; }

# bytes OFFSET TEXT: writes to the data disk
bytes() { printf '%b' "$2" | dd of=dev/sdb bs=1 seek="$1" conv=notrunc status=none; }

# session FILE TEXT: puts the data disk on iSCSI
session() { disk sdb session1; put "sys/devices/session1/iscsi_session/session1/$1" "$2"; }

# Puts dm-0 above the data disk.
multipath() {
    disk dm-0
    fact dm-0/dm/uuid mpath-1
    fact dm-0/dm/name mpatha
    link sys/class/block/dm-0/slaves/sdb sys/class/block/sdb
    link sys/class/block/sdb/holders/dm-0 sys/class/block/dm-0
}

# multipathd QUEUEING [KEY [QUEUE_WITHOUT_DAEMON]]: what it shows of dm-0, after another map
multipathd() {
    program multipathd "case \$2 in maps) echo '2|off|0'; echo '1|$1';; map) echo ${2:-none};;
        config) echo '  queue_without_daemon \"${3:-yes}\"';; esac"
}

# container: puts this process into a PID namespace of its own
container() { mkdir -p proc/self/ns; ln -sfn 'pid:[4026532200]' proc/self/ns/pid; }

# masked UNITS: a running systemd on a host that can sleep
masked() {
    mkdir -p run/systemd/system
    put sys/power/state mem
    program systemctl "case ' $* ' in *\" \$4 \"*) echo LoadState=masked;; *) echo LoadState=loaded;; esac"
    says systemd-analyze '#AllowSuspend=yes'
}

# mounted DIRECTORY TYPE OPTIONS
mounted() { put proc/self/mountinfo "2 1 0:9 / $1 rw - $2 source $3"; }

# agent NAME: a fence agent whose plug is the exit code of its status
agent() { program "$1" 'exit $(sed -n "s/^plug=\\(.\\).*/\\1/p")'; }

# map LINES
map() { put map "$1"; chmod 600 map; }

# unit LINES: what systemd shows of a unit, where it differs from a good one
unit() { says systemctl "$1\nId=a.service\nLoadState=loaded\nActiveState=inactive"; }

# /dev/null has the minor number 3.
watchdog() {
    ln -sf /dev/null dev/watchdog3
    put sys/module/watchdog/parameters/stop_on_reboot 0
    rm -rf sys/class/watchdog
    put sys/class/watchdog/watchdog3/state inactive
    [ $# = 0 ] || put "sys/class/watchdog/watchdog3/$1" "$2"
}

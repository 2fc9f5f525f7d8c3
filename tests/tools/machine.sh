# shellcheck shell=bash
# What tests/run and the tools share: installing programs, and finding out what this machine lacks. Paths are relative to the
# project's root.
PATH="$PATH:/usr/sbin:/sbin"

redis_programs=(redis-server redis-cli redis-benchmark redis-check-aof redis-check-rdb)

has() { command -v "$1" >/dev/null; }

# Incremental compilation slows a first build down. A tree that has been built with it keeps it.
choose_incremental() {
    compgen -G 'target/debug/incremental/*' >/dev/null || export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
}

# Installs the packages of PROGRAM:PACKAGE[,PACKAGE]... if it may; those that they recommend only with recommends=yes.
# Only those of missing programs are installed. Stops and disables the services that Debian starts for Prometheus.
install() {
    local need name missing=()
    for need in "$@"; do
        has "${need%:*}" || mapfile -t -O ${#missing[@]} missing < <(tr , '\n' <<<"${need#*:}")
    done
    if [ ${#missing[@]} = 0 ] || [ "$(id -u)" != 0 ] || ! has apt-get; then return 0; fi
    apt-get update -qq
    apt-get install -y -qq -o "APT::Install-Recommends=${recommends:-no}" "${missing[@]}"
    for name in "${missing[@]}"; do
        if [[ $name != prometheus* ]]; then
            continue
        elif [ -d /run/systemd/system ]; then
            systemctl disable --now "$name"
        elif [ -x "/etc/init.d/$name" ]; then
            invoke-rc.d "$name" stop
            update-rc.d "$name" disable
        fi
    done
}

# unpack FOLDER PACKAGE... replaces the folder with the files of apt's packages. It takes no root.
unpack() (
    has apt-get && rm -rf "$1" && mkdir -p "$1" && cd "$1" && apt-get download -qq "${@:2}" || exit
    for package in ./*.deb; do dpkg-deb --extract "$package" . || exit; done
)

# The number of CPUs that this process may use, within the quota of its container.
cpus() {
    local count quota period
    count=$(nproc)
    read -r quota period < <(cat /sys/fs/cgroup/{cpu.max,cpu/cpu.cfs_quota_us,cpu/cpu.cfs_period_us} 2>/dev/null | xargs)
    if [[ $quota =~ ^[0-9]+$ ]] && ((quota / period < count)); then count=$((quota / period)); fi
    echo $((count > 0 ? count : 1))
}

# Prints the reply of a new redis-server to a command.
ask_redis() {
    local folder
    folder=$(mktemp -d)
    redis-server --port 0 --unixsocket "$folder/socket" --dir "$folder" --save '' >/dev/null &
    for _ in {1..250}; do
        if redis-cli -s "$folder/socket" "$@" 2>/dev/null; then break; fi
        sleep 0.02
    done
    kill $!
    wait $!
    rm -r "$folder"
}

# Prints why this machine does not meet a need, or nothing if it does.
lack() {
    local why
    case $1 in
        namespaces)
            if ! has ip || ! has iptables; then
                echo "ip or iptables is not installed (apt-get install iproute2 iptables)"
            elif ! why=$(unshare --net --mount sh -ec 'test -w /run || { echo "/run is not writable"; exit 1; }
                    ip link add bridge0 type bridge; ip link add port0 type veth peer name port1; iptables -A INPUT -j DROP' 2>&1); then
                echo "network namespaces cannot be set up, which takes root ($why)"
            fi ;;
        mount) why=$(unshare --mount mount -t tmpfs tmpfs /tmp 2>&1) || echo "a tmpfs cannot be mounted, which takes root ($why)" ;;
        redis)
            for why in "${redis_programs[@]}"; do
                has "$why" || { echo "$why of Redis 7.0 is not installed"; return; }
            done
            [[ $(redis-server --version) == *v=7.0.1[2-5]* ]] || echo "redis-server is not 7.0.12 to 7.0.15" ;;
        7.0.15) [[ $(redis-server --version) == *v=7.0.15* ]] || echo "redis-server is not 7.0.15" ;;
        crlf_fix) # Debian has added the fix to its 7.0.15, so the version does not tell.
            [[ $(ask_redis FUNCTION LIST $'first\r\nsecond') != *first ]] ||
                echo "redis-server lets line breaks into its errors (CVE-2025-67733)" ;;
        path_fix) # The same for this one.
            [[ $(redis-check-aof "$(printf %04097d 0)" 2>&1) == *'exceeds PATH_MAX'* ]] ||
                echo "redis-check-aof does not check the length of a path (CVE-2025-27151)" ;;
        sd_notify) ! grep -q 'compiled without libsystemd' "$(command -v redis-server)" || echo "redis-server is built without systemd" ;;
        later)
            for why in redis-7.4 redis-8.8 valkey-9.1; do
                [ -x "target/later/$why/bin/redis-server" ] || echo "there is no target/later/$why/bin/redis-server (from conda-forge)"
            done ;;
        io_uring) # Where io_uring_setup is allowed, it refuses these arguments with EFAULT.
            python3 -c 'import ctypes; ctypes.CDLL(None, use_errno=True).syscall(425, 1, None); exit(ctypes.get_errno() != 14)' ||
                echo "io_uring is not available" ;;
        ptrace) # The request is PTRACE_TRACEME.
            python3 -c 'import ctypes; exit(ctypes.CDLL(None).ptrace(0, 0, None, None) != 0)' ||
                echo "a process may not trace its children" ;;
        huge_pages) # The advice is MADV_COLLAPSE.
            { grep -qs '\[madvise]' /sys/kernel/mm/transparent_hugepage/enabled &&
                grep -qsx 2097152 /sys/kernel/mm/transparent_hugepage/hpage_pmd_size &&
                python3 -c 'import ctypes; exit(ctypes.CDLL(None).madvise(None, ctypes.c_size_t(0), 25) != 0)'; } ||
                echo "there are no transparent huge pages of 2 MiB in the mode madvise, or Linux is older than 6.1" ;;
        helm) [ -x target/helm/bin/helm ] || echo "there is no target/helm/bin/helm (from conda-forge)" ;;
        minio) [ -x target/minio/bin/minio ] || echo "there is no target/minio/bin/minio (from conda-forge)" ;;
        kubelet)
            for why in kubernetes/bin/{kubelet,kube-apiserver,etcd,coredns} containerd/usr/bin/containerd; do
                [ -x "target/$why" ] || echo "there is no target/$why (from conda-forge or Debian)"
            done
            [ -w /sys/fs/cgroup/cgroup.procs ] || [ -w /sys/fs/cgroup/memory ] || echo "no cgroup can be made, which takes root" ;;
        haproxy) has haproxy || echo "haproxy is not installed (apt-get install haproxy)" ;;
        prometheus)
            { has prometheus && has promtool && has prometheus-redis-exporter; } ||
                echo "Prometheus or redis_exporter is not installed (apt-get install prometheus prometheus-redis-exporter)" ;;
        packaging)
            for why in mmdebstrap dh lintian systemd-nspawn buildah podman crun pgrep ip; do
                has "$why" || echo "$why is not installed (tests/tools/deployment installs it as root)"
            done
            [ -w "$(findmnt --first-only --noheadings --types cgroup2 --output TARGET)" ] || echo "there is no writable cgroup2 hierarchy"
            why=$(unshare --cgroup --mount --net --pid --fork --mount-proc mount -t sysfs sysfs /sys 2>&1) ||
                echo "containers cannot be started, which takes root ($why)" ;;
        chromium) has chromium || echo "chromium is not installed (apt-get install chromium)" ;;
        ss) has ss || echo "ss is not installed (apt-get install iproute2)" ;;
        mark) python3 -c 'import socket as s; s.socket().setsockopt(s.SOL_SOCKET, s.SO_MARK, 1)' 2>/dev/null ||
            echo "a socket cannot be marked, which takes root" ;;
        script) has script || echo "script, of util-linux, is not installed" ;;
        seccomp)
            /usr/bin/python3 tests/tools/confine tests/tools/no-io-uring.json /bin/true 2>/dev/null ||
                echo "a seccomp filter cannot be set, which takes /usr/bin/python3 and libseccomp" ;;
        limits)
            why=$(prlimit --memlock=$((8 << 20)) --nproc=4000 true 2>&1) ||
                echo "the hard limits do not allow 8 MiB of locked memory and 4000 threads ($why)" ;;
        oom_score) (echo 10 >/proc/self/oom_score_adj) 2>/dev/null || echo "oom_score_adj cannot be lowered to 10, which takes root" ;;
        venv) python3 -c 'import ensurepip' 2>/dev/null || echo "python3 with venv is not installed (apt-get install python3-venv)" ;;
        python) lack venv | grep . || [ -f target/python/packages ] || echo "tests/python/prepare has not installed the clients" ;;
        node) [ -f target/node/packages ] || echo "tests/node/prepare has not installed Node.js 26 and the clients" ;;
        *) echo "$0: unknown need $1" >&2; return 1 ;;
    esac
}

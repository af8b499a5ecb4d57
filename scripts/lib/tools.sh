# shellcheck shell=bash
# Provides the programs that the scripts need without changing the machine; sourced by lib/common.sh.
#
# Debian's packages are unpacked, never installed: that needs no root and runs no maintainer script, so there is no user, service or file
# in /etc afterwards. Everything is in one folder, target/tools or TIDEGATE_TOOLS, which may be deleted at any time:
#   root/  the files of Debian's packages     apt/    package lists, if those of the machine do not serve
#   venv/  Python packages                    conda/  programs from conda-forge
#   vmlinuz  Debian's kernel, for a guest     first/  links to unpacked programs that replace those of the machine

# With it, `cd` may go elsewhere, and prints where it went.
unset CDPATH
scripts_dir=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

# Files that several scripts need.
# shellcheck disable=SC2034
NGINX_STREAM=/usr/lib/nginx/modules/ngx_stream_module.so FAKETIME='/usr/lib/*/faketime/libfaketime.so.1'
# shellcheck disable=SC2034
BROWSER_PACKAGES=(
    /usr/lib/chromium/chromium-headless-shell=chromium-headless-shell /usr/share/fonts/truetype/dejavu=fonts-dejavu-core
    # For Playwright's own Node.js.
    '/usr/lib/*/libatomic.so.1=libatomic1'
)

# absolute PATH: prints the absolute form of a path that need not exist. Only GNU's realpath has an option for that.
absolute() {
    local parent
    if [ -d "$1" ]; then
        (cd -P -- "$1" && pwd)
    else
        parent=$(absolute "$(dirname -- "$1")") && printf '%s/%s\n' "${parent%/}" "$(basename -- "$1")"
    fi
}

# Scripts call each other, and the paths must not grow each time.
if [ -z "${TIDEGATE_TOOLS_ROOT-}" ]; then
    TIDEGATE_TOOLS=$(cd "$scripts_dir/.." && absolute "${TIDEGATE_TOOLS:-${CARGO_TARGET_DIR:-target}/tools}")
    export TIDEGATE_TOOLS TIDEGATE_TOOLS_ROOT=$TIDEGATE_TOOLS/root
    # The machine's own programs come before the unpacked ones, unless they are unusable.
    PATH=$TIDEGATE_TOOLS/venv/bin:$TIDEGATE_TOOLS/first:$PATH:/usr/sbin:/sbin:$TIDEGATE_TOOLS/conda/bin
    for folder in usr/bin usr/sbin bin sbin; do PATH+=:$TIDEGATE_TOOLS_ROOT/$folder; done
    for folder in {usr/,}lib/"$(uname -m)"-linux-gnu{,/pulseaudio}; do
        LD_LIBRARY_PATH=${LD_LIBRARY_PATH:+$LD_LIBRARY_PATH:}$TIDEGATE_TOOLS_ROOT/$folder
    done
    export PATH LD_LIBRARY_PATH PYTHONPATH=$scripts_dir PYTHONDONTWRITEBYTECODE=1
fi

# packaged PATH: prints where a file of a Debian package is: at PATH, or among the unpacked ones. PATH may be a pattern. Fails if there is
# no such file.
packaged() {
    local found
    found=$(compgen -G "$1" || compgen -G "$TIDEGATE_TOOLS_ROOT$1") || return
    printf '%s\n' "${found%%$'\n'*}"
}

# need WHAT=PACKAGE...: unpacks the Debian packages of what is missing, with their dependencies. WHAT is a command or an absolute path.
need() {
    local pair missing
    mapfile -t missing < <(missing_packages "$@")
    [ "${#missing[@]}" -gt 0 ] || return 0
    if ! command -v apt-get >/dev/null; then
        printf 'missing, install them first (these are the names in Debian): %s\n' "${missing[*]}" >&2
        return 1
    fi
    printf 'unpacking into %s: %s\n' "$TIDEGATE_TOOLS_ROOT" "${missing[*]}"
    exclusively apt unpack "${missing[@]}" || return
    if [[ " ${missing[*]} " == *" mosquitto "* ]]; then put_first usr/sbin/mosquitto || return; fi
    for pair in "$@"; do
        is_present "${pair%%=*}" || { printf 'the package %s has no %s\n' "${pair#*=}" "${pair%%=*}" >&2 && return 1; }
    done
}

# need_python [REQUIREMENTS]: installs these Python packages, by default scripts/lib/requirements.txt, into the virtual environment.
# shellcheck disable=SC2120 # Most callers take the default.
need_python() {
    local requirements=${1:-$scripts_dir/lib/requirements.txt}
    need python3=python3 && exclusively venv install_requirements "$requirements" && hash -r
}

# need_pytest: installs only pytest and its plugins. They are pure Python, while ruff and Playwright are large and not built for every machine.
need_pytest() {
    need python3=python3 && exclusively venv install_pytest && hash -r
}

# need_kernel: gets the image of Debian's kernel. `need` would also unpack its modules, udev and systemd.
need_kernel() {
    [ ! -e "$TIDEGATE_TOOLS/vmlinuz" ] || return 0
    printf "unpacking Debian's kernel into %s\n" "$TIDEGATE_TOOLS"
    exclusively apt unpack_kernel
}

# need_conda COMMAND=PACKAGE: gets a missing program that Debian does not have. Fails without micromamba.
need_conda() {
    ! is_present "${1%%=*}" || return 0
    command -v micromamba >/dev/null || return
    create_conda_environment conda "${1#*=}"
}

# need_conda_environment NAME PACKAGE...: the same for programs that stay out of PATH, in the folder NAME.
need_conda_environment() {
    local installed
    installed=$TIDEGATE_TOOLS/$1/installed-$(cksum <<<"$*" | cut -d ' ' -f 1)
    [ -e "$installed" ] || { command -v micromamba >/dev/null && create_conda_environment "$@" && touch "$installed"; }
}

create_conda_environment() {
    printf 'installing into %s/%s: %s\n' "$TIDEGATE_TOOLS" "$1" "${*:2}"
    # It would list the environment in ~/.conda.
    HOME=$TIDEGATE_TOOLS/mamba MAMBA_ROOT_PREFIX=$TIDEGATE_TOOLS/mamba exclusively conda \
        micromamba create --quiet --yes --prefix "$TIDEGATE_TOOLS/$1" --override-channels --channel conda-forge "${@:2}"
}

# missing_packages WHAT=PACKAGE...: prints the packages that `need` would unpack.
missing_packages() {
    local pair
    for pair in "$@"; do
        is_present "${pair%%=*}" || printf '%s\n' "${pair#*=}"
    done | sort -u
}

is_present() {
    case $1 in
    /*) packaged "$1" ;;
    mosquitto) mosquitto_reads_our_files ;;
    *) command -v "$1" ;;
    esac >/dev/null
}

# Ubuntu's AppArmor lets the installed mosquitto read its configuration only below /etc/mosquitto, and a snap has a /tmp of its own.
# A mosquitto that can read this file names the unknown key and exits, without opening a port.
mosquitto_reads_our_files() {
    local file output
    file=$(mktemp) && echo unknown_key_of_tidegate >"$file" || return
    output=$(mosquitto -c "$file" 2>&1) || true
    rm -f "$file"
    [[ $output == *unknown_key_of_tidegate* ]]
}

# put_first FILE: makes PATH lead to this unpacked program, also if the machine has one of that name.
put_first() {
    mkdir -p "$TIDEGATE_TOOLS/first" && exclusively apt ln --symbolic --force "../root/$1" "$TIDEGATE_TOOLS/first/" && hash -r
}

# exclusively LOCK COMMAND...: runs the command in a subshell, and never beside another one with this lock.
exclusively() {
    mkdir -p "$TIDEGATE_TOOLS" && (flock 9 && "${@:2}") 9>"$TIDEGATE_TOOLS/$1.lock"
}

# unpack PACKAGE...: the files appear in the root together and at the end, so an interruption leaves no program without its libraries.
unpack() {
    local stage=$TIDEGATE_TOOLS/stage
    rm -rf "$stage"
    mkdir -p "$stage/root/unpacked" "$TIDEGATE_TOOLS_ROOT" && cd "$stage" || return
    with_lists download "$@" || return
    local archive
    for archive in *.deb; do
        [ -e "$archive" ] || continue
        dpkg-deb --extract "$archive" root && touch "root/unpacked/${archive%%_*}" || return
    done
    relocate root || return
    trap '' INT TERM HUP
    cp --archive --link --remove-destination root/. "$TIDEGATE_TOOLS_ROOT" && rm -rf "$stage"
}

unpack_kernel() {
    local stage=$TIDEGATE_TOOLS/stage
    rm -rf "$stage"
    mkdir -p "$stage" && cd "$stage" && with_lists download_kernel || return
    dpkg-deb --extract linux-image-[0-9]*.deb root && mv root/boot/vmlinuz-* "$TIDEGATE_TOOLS/vmlinuz" && rm -rf "$stage"
}

# The package without a version in its name only depends on the current one.
download_kernel() {
    own_apt download linux-image-cloud-amd64 &&
        own_apt download "$(dpkg-deb --field linux-image-cloud-amd64_*.deb Depends | grep -o 'linux-image-[0-9][^ ,]*')"
}

# with_lists COMMAND...: runs a download into the current folder, and prints its output only if it fails.
with_lists() {
    # Updating the lists is slow, so it is only done when the download fails without it. One source that is down fails no download.
    if ! "$@" >log 2>&1; then
        mkdir -p "$TIDEGATE_TOOLS/apt/partial"
        own_apt update >log 2>&1 || true
        rm -f ./*.deb
        "$@" >>log 2>&1 || { cat log >&2 && return 1; }
    fi
}

# download PACKAGE...: fetches what apt would install, unless it is unpacked already.
download() {
    local plan action name names=()
    plan=$(own_apt install --simulate --no-install-recommends "$@") || return
    # An installed package is only asked for if it is unusable. --reinstall would drop it without an error if the lists are outdated.
    plan=$(sed -E 's/^([^ ]+) is already the newest version.*/Inst \1/' <<<"$plan")
    while read -r action name _; do
        # The C library only works with the loader of its own version. That for another processor is never loaded.
        case $action:$name in
        Inst:*-cross) ;;
        Inst:libc6 | Inst:libc6-* | Inst:libc-bin | Inst:libc-dev* | Inst:libc-l10n) continue ;;
        esac
        if [ "$action" = Inst ] && [ ! -e "$TIDEGATE_TOOLS_ROOT/unpacked/$name" ]; then names+=("$name"); fi
    done <<<"$plan"
    [ "${#names[@]}" -eq 0 ] || own_apt download "${names[@]}"
}

# own_apt ARGUMENT...: apt-get with the machine's sources, but without its hooks, caches and locks.
own_apt() {
    {
        printf '#clear APT::Update;\nDir::Cache "%s";\nDir::Log "%s";\n' "$PWD" "$PWD"
        printf 'Debug::NoLocking "true";\nAPT::Sandbox::User "%s";\nAcquire::Languages "none";\n' "$(id -un)"
        if [ -d "$TIDEGATE_TOOLS/apt" ]; then printf 'Dir::State::Lists "%s/apt";\n' "$TIDEGATE_TOOLS"; fi
    } >apt.conf
    LC_ALL=C apt-get --quiet --config-file apt.conf "$@"
}

# relocate FOLDER: makes the files in FOLDER work from the root of the tools, although they were made for /.
relocate() {
    local root=$TIDEGATE_TOOLS_ROOT link target script
    while read -r link target; do
        if [ -e "$1$target" ] || [ -e "$root$target" ]; then ln --symbolic --force --no-dereference "$root$target" "$link"; fi
    done < <(find "$1" -type l -lname '/*' -printf '%p %l\n')
    # libx.so leads to libx.so.1 beside it, which may be the machine's.
    while read -r link target; do
        if [ -e "/$target" ]; then ln --symbolic --force "/$target" "$link"; fi
    done < <(find "$1" -xtype l -name 'lib*.so' -printf '%p %h/%l\n' | sed "s, $1/, ,")
    # The browser looks for its data beside itself, also if the machine has that package already.
    if [ -d "$1/usr/lib/chromium" ] && [ -d /usr/lib/chromium ]; then
        for target in /usr/lib/chromium/*; do [ -e "$1$target" ] || [ -e "$root$target" ] || ln --symbolic "$target" "$1$target"; done
    fi
    # Some name /usr/lib as their folder of libraries, and rely on the linker to know better.
    find "$1" -name '*.pc' -type f -exec sed -i -E "s,^([a-z_]+)=/usr,\1=$root/usr,; s,^libdir=.*,libdir=\${pcfiledir}/..," {} +
    # Only these scripts get Debian's Python modules. In PYTHONPATH, they would hide those of the virtual environment.
    while read -r script; do
        mv "$script" "$script.script"
        # shellcheck disable=SC2016 # The script expands it.
        printf '#!/bin/sh\nPATH="/usr/bin:%s/usr/bin:$PATH" PYTHONPATH="%s/usr/lib/python3/dist-packages" exec python3 "$0.script" "$@"\n' \
            "$root" "$root" >"$script"
        chmod +x "$script"
    done < <(find "$1/usr/bin" -type f -exec awk '/^#! ?\/usr\/bin\/python3/ { print FILENAME } { nextfile }' {} + 2>/dev/null)
    # Debian's valgrind is a script already.
    if [ -e "$1/usr/bin/valgrind.bin" ]; then sed -i "1a export VALGRIND_LIB=\"$root/usr/libexec/valgrind\"" "$1/usr/bin/valgrind"; fi
}

install_pytest() {
    grep '^pytest' "$scripts_dir/lib/requirements.txt" >"$TIDEGATE_TOOLS/pytest.txt" && install_requirements "$TIDEGATE_TOOLS/pytest.txt"
}

install_requirements() {
    local venv=$TIDEGATE_TOOLS/venv installed pip=(-m pip)
    installed=$venv/installed-$(cksum <"$1" | cut -d ' ' -f 1)
    # The environment only links to its Python, which conda may have removed since, or upgraded to a version with another folder.
    if ! "$venv/bin/python3" -c 'import os, sysconfig; os.stat(sysconfig.get_path("purelib"))' 2>/dev/null; then rm -rf "$venv" && hash -r; fi
    [ ! -e "$installed" ] || return 0
    printf 'installing into %s: %s\n' "$venv" "$(grep -v '^#' "$1" | xargs)"
    # An interrupted pip leaves packages that look installed.
    if [ -e "$venv/unfinished" ]; then rm -rf "$venv" && hash -r; fi
    mkdir -p "$venv" && touch "$venv/unfinished" || return
    if python3 -c 'import ensurepip' 2>/dev/null; then
        [ -e "$venv/bin/pip" ] || python3 -m venv "$venv" || return
    else
        # Debian's Python comes without pip, which also runs from its wheel.
        need '/usr/share/python-wheels/pip-*.whl=python3-pip-whl' || return
        [ -e "$venv/bin/python3" ] || python3 -m venv --without-pip "$venv" || return
        pip=("$(packaged '/usr/share/python-wheels/pip-*.whl')/pip")
    fi
    "$venv/bin/python3" "${pip[@]}" install --quiet --disable-pip-version-check --no-cache-dir --only-binary :all: --requirement "$1" &&
        mv "$venv/unfinished" "$installed"
}

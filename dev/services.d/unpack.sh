# Servers in versions that this system lacks, each installed into a folder of its own. Sourced by dev/services.

# suite_apt FOLDER COMMAND...: apt with one suite of Debian as its only source, on a system where nothing is installed.
# Its lists and packages lie in a folder of their own, and nothing of this system changes.
suite_apt() {
  local A=$1
  apt-get -qq -o Dir::Etc::SourceList="$A/sources.list" -o Dir::Etc::SourceParts=/dev/null -o Dir::State="$A/state" \
    -o Dir::State::Status="$A/status" -o Dir::Cache="$A/cache" -o APT::Sandbox::User="$(id -un)" \
    -o APT::Install-Recommends=false "${@:2}"
}

# The address this machine takes its Debian packages from, which serves the other branches as well. Known once apt has
# read its lists.
debian_source() {
  # shellcheck disable=SC2016
  apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | sed q
}

# unpack_suite SUITE FOLDER PACKAGE...: with all that they depend on. Scripts of the packages are not run.
unpack_suite() {
  local A=$2.apt source keys=/usr/share/keyrings/debian-archive-keyring.gpg package
  source=$(debian_source)
  [ -n "$source" ] || { as_root apt-get -qq -o DPkg::Lock::Timeout=300 update && source=$(debian_source); }
  [ -n "$source" ] || { echo "E: this system has no source of Debian packages"; return 1; }
  # One file system only: a broken attempt of an earlier form of this script may have left a mount there.
  rm -rf --one-file-system "$A" "$2"
  mkdir -p "$A/state/lists/partial" "$A/cache/archives/partial" "$2"
  : >"$A/status" # apt locks a file beside it
  echo "deb [signed-by=$keys] $source $1 main" >"$A/sources.list"
  suite_apt "$A" update || return 1
  suite_apt "$A" install --yes --download-only "${@:3}" || return 1
  for package in "$A"/cache/archives/*.deb; do dpkg-deb --extract "$package" "$2" || return 1; done
  rm -rf "$A"
}

# set_loader FOLDER: LOADER then runs an unpacked program with that folder's libraries. Their paths depend on the processor.
set_loader() {
  local loader libs
  loader=$(find "$1"/{usr/,}lib{64,}/ -maxdepth 1 -name 'ld-linux-*.so.*' 2>/dev/null | sed q) || true
  libs=$(find "$1/usr/lib/" -maxdepth 1 -name '*-linux-gnu' | sed q) || true
  LOADER=("$loader" --library-path "$libs")
}

# conda_install SERVER PACKAGE
conda_install() {
  local D=$S/$1
  [ ! -e "$D/root.ok" ] || return 0
  command -v micromamba >/dev/null || fail "$1: install micromamba, which fetches $2 from conda-forge"
  rm -rf "$D/root"
  micromamba create -y -p "$D/root" --override-channels -c conda-forge "$2" >"$D/install.log" 2>&1 ||
    { tail -n 20 "$D/install.log" >&2; return 1; }
  touch "$D/root.ok"
}

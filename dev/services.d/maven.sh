# Servers from Maven's registry. Sourced by dev/services.

# fetch_jars NAME VERSION SHA256: copies the dependencies that NAME_pom prints into the server's folder libs.
fetch_jars() {
  local D=$S/$1 sum
  [ "$(cat "$D/libs.ok" 2>/dev/null)" != "$2" ] || return 0
  say "$1: fetching $2"
  rm -rf "$D/libs" "$D/libs.ok"
  "$1_pom" >"$D/pom.xml"
  # A repository of its own, which goes again: nothing is written outside this folder.
  mvn --batch-mode --quiet --strict-checksums --file "$D/pom.xml" -Dmaven.repo.local="$D/maven" \
    org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies \
    -DincludeScope=runtime -DoutputDirectory="$D/libs" >"$D/install.log" 2>&1 </dev/null ||
    { tail -n 20 "$D/install.log" >&2; return 1; }
  rm -rf "$D/maven"
  sum=$(cd "$D/libs" && LC_ALL=C sha256sum -- *.jar | sha256sum | cut -d' ' -f1)
  if [ "$sum" != "$3" ]; then
    echo "$1: the jars have the checksum $sum, but $3 is expected" >&2
    return 1
  fi
  echo "$2" >"$D/libs.ok" # only now: an interrupted fetch is not taken for a finished one
}

#!/usr/bin/env bash
# Tests ops/install, whose path is the argument: a good package is installed, and no bad one replaces it.
set -euxo pipefail
install=$1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

pack() { # file, body of the program; prints the checksum
    mkdir -p proffer/{bin,share/doc}
    printf '#!/bin/sh\n%s\n' "$2" >proffer/bin/proffer
    touch proffer/share/doc/LICENSE
    tar -czf "$1" proffer
    sha256sum "$1" | cut -d ' ' -f 1
}
refused() { # expected words, package, checksum
    if "$install" "$2" "$3" "my prefix" 2>stderr.log; then exit 1; fi
    grep "$1" stderr.log
    test "$("my prefix/bin/proffer")" = first
    test "$(ls -A "my prefix/bin")" = proffer
}

first=$(pack first.tar.gz 'echo first')
second=$(pack second.tar.gz 'echo second')
"$install" first.tar.gz "$first" "my prefix"
test -f "my prefix/share/doc/LICENSE"
refused "is $second, not $first" second.tar.gz "$first"
refused "64 hexadecimal" second.tar.gz ""
refused "cannot read" missing.tar.gz "$first"
refused "cannot download" http://127.0.0.1:1/second.tar.gz "$second"
refused "does not run" broken.tar.gz "$(pack broken.tar.gz 'exit 1')"
ln -s LICENSE proffer/share/doc/link
refused "not a Proffer package" linked.tar.gz "$(pack linked.tar.gz 'echo linked')"
"$install" second.tar.gz "$second" "my prefix"
test "$("my prefix/bin/proffer")" = second

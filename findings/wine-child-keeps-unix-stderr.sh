#!/usr/bin/env bash
# Wine 10.0: CreateProcess redirects a child's Unix stdout, but not its Unix stderr. A detached child whose standard handles
# all name a file, and which inherits no other handle, writes its errors to that file, yet its descriptor 2 is still the
# parent's. If that is a pipe, its reader sees no end of file when the parent exits, but only when the child does.
#
# Needs Debian on x86-64, patchelf and gcc-mingw-w64-x86-64. Exits with 0 if the behaviour reproduces and with 1 if it has
# changed.
set -euo pipefail
# Debian's Wine works only with the default temporary directory.
unset TMPDIR
work_dir=$(mktemp -d)
export WINEPREFIX=$work_dir/prefix WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
server=
trap '[ -z "$server" ] || kill -INT "$server" || true; wait; rm -rf "$work_dir"' EXIT
cd "$work_dir"

# Unpack Debian 13's Wine, with that release's C library.
# shellcheck disable=SC2016
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
mkdir -p apt/lists/partial prefix
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >apt/sources.list
options=(-qq -o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o Dir::Etc::SourceParts=-
    -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt")
apt-get "${options[@]}" update
apt-get "${options[@]}" download {wine,wine64,libwine}=10.0~repack-6 libc6 libunwind8 libz-mingw-w64
for package in *.deb; do dpkg-deb --extract "$package" .; done
libraries=$PWD/usr/lib/x86_64-linux-gnu
for program in usr/lib/wine/{wine64,wineserver64}; do
    patchelf --set-interpreter "$libraries/ld-linux-x86-64.so.2" --force-rpath --set-rpath "$libraries" "$program"
done
ln -sf wineserver64 usr/lib/wine/wineserver
ln -s . usr/share/wine/wine
cp usr/x86_64-w64-mingw32/lib/zlib1.dll "$libraries/wine/x86_64-windows"
printf 'Wine builtin DLL' | dd of="$libraries/wine/x86_64-windows/zlib1.dll" bs=32 seek=2 conv=notrunc,sync status=none

x86_64-w64-mingw32-gcc -x c -o spawn.exe - <<'END'
#include <stdio.h>
#include <windows.h>

int main(int argc, char **argv) {
    if (argc > 1) {
        fputs("hello", stderr);
        fflush(stderr);
        Sleep(60000);
        return 0;
    }
    SECURITY_ATTRIBUTES inherit = {sizeof inherit, NULL, TRUE};
    HANDLE log = CreateFileA("child.log", GENERIC_READ | GENERIC_WRITE, FILE_SHARE_READ, &inherit, CREATE_NEW, 0, NULL);
    STARTUPINFOEXA startup = {
        {.cb = sizeof startup, .dwFlags = STARTF_USESTDHANDLES, .hStdInput = log, .hStdOutput = log, .hStdError = log}};
    SIZE_T size = 0;
    InitializeProcThreadAttributeList(NULL, 1, 0, &size);
    startup.lpAttributeList = malloc(size);
    InitializeProcThreadAttributeList(startup.lpAttributeList, 1, 0, &size);
    if (!UpdateProcThreadAttribute(startup.lpAttributeList, 0, PROC_THREAD_ATTRIBUTE_HANDLE_LIST, &log, sizeof log, NULL, NULL))
        return 2;
    char command[] = "spawn.exe child";
    DWORD flags = DETACHED_PROCESS | EXTENDED_STARTUPINFO_PRESENT;
    PROCESS_INFORMATION child;
    if (!CreateProcessA(NULL, command, NULL, NULL, TRUE, flags, NULL, NULL, &startup.StartupInfo, &child)) return 2;
    for (int i = 0; i < 300 && GetFileSize(log, NULL) == 0; i++) Sleep(100);
    return 0;
}
END

usr/lib/wine/wineserver --foreground --persistent &
server=$!
sleep 2
usr/lib/wine/wine64 wineboot </dev/null >/dev/null 2>&1
usr/lib/wine/wine64 spawn.exe </dev/null >parent.out 2>parent.err
actual="log=$(cat child.log)"
for process in /proc/[0-9]*; do
    if [ "$process/cwd" -ef . ] && grep -qsxz child "$process/cmdline"; then
        for fd in 1 2; do actual+=" fd$fd=$(basename "$(readlink "$process/fd/$fd")")"; done
    fi
done
recorded='log=hello fd1=null fd2=parent.err'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]

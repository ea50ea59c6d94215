// A library for LD_PRELOAD that makes Linux deny the file operations that Windows denies, including those that Wine allows.
//
// It affects only programs whose name starts with `overlay`, and wraps the functions that Rust's standard library calls.
// Each denial is also appended to the file $WINDOWS_RULES_LOG, because the program may ignore the error.

#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

// On Windows, `files::rename` waits for readers. Here the library does, and for longer, because CI overloads its machine.
#ifndef RENAME_WAIT_MS
#define RENAME_WAIT_MS 10000
#endif

static bool is_active(void) {
    return strncmp(program_invocation_short_name, "overlay", strlen("overlay")) == 0;
}

static int refuse_path(const char *action, const char *path) {
    const char *log_path = getenv("WINDOWS_RULES_LOG");
    FILE *log = log_path ? fopen(log_path, "ae") : NULL;
    if (log) {
        fprintf(log, "Windows cannot %s: %s\n", action, path);
        fclose(log);
    }
    errno = EACCES;
    return -1;
}

static void find_path(int file, char path[PATH_MAX]) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    path[length < 0 ? 0 : length] = '\0';
}

static int refuse_file(const char *action, int file) {
    char path[PATH_MAX];
    find_path(file, path);
    return refuse_path(action, path);
}

// ---- Access rights

// Returns whether the rules apply to a descriptor, and the bits `mask` of its flags equal `flags`.
static bool is_opened_with(int file, int mask, int flags) {
    struct stat status;
    return is_active() && (fcntl(file, F_GETFL) & mask) == flags && fstat(file, &status) == 0 && S_ISREG(status.st_mode);
}

static int sync_with(long call, int file) {
    if (is_opened_with(file, O_ACCMODE, O_RDONLY)) return refuse_file("sync a read-only handle", file);
    return syscall(call, file);
}

int fsync(int file) {
    return sync_with(SYS_fsync, file);
}

int fdatasync(int file) {
    return sync_with(SYS_fdatasync, file);
}

int futimens(int file, const struct timespec times[2]) {
    if (is_opened_with(file, O_ACCMODE, O_RDONLY)) return refuse_file("set the times of a read-only handle", file);
    return syscall(SYS_utimensat, file, NULL, times, 0);
}

int ftruncate64(int file, off64_t length) {
    if (is_opened_with(file, O_APPEND, O_APPEND)) return refuse_file("truncate an appending handle", file);
    return syscall(SYS_ftruncate, file, length);
}

// ---- Locks

// Mirrors each exclusive lock as a record lock, which `read` can test without taking it.
int flock(int file, int operation) {
    if (is_opened_with(file, O_ACCMODE | O_APPEND, O_WRONLY | O_APPEND)) return refuse_file("lock an append-only handle", file);
    if (syscall(SYS_flock, file, operation) != 0) return -1;
    struct flock mirror = {.l_type = operation & LOCK_EX ? F_WRLCK : F_UNLCK};
    if (is_active()) fcntl(file, F_OFD_SETLK, &mirror);
    return 0;
}

// Unlike the system call, glibc's function lets other programs cancel a thread that reads.
extern ssize_t __read(int file, void *buffer, size_t length);

ssize_t read(int file, void *buffer, size_t length) {
    struct flock lock = {.l_type = F_RDLCK};
    if (is_active() && fcntl(file, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK) return refuse_file("read a locked file", file);
    return __read(file, buffer, length);
}

// ---- Names

static bool has_illegal_name(const char *path) {
    const char *illegal = "@(*[<>:\"\\|?*[:cntrl:]]*|*[!.][. ]|@(con|prn|aux|nul|com[1-9]|lpt[1-9])?(.*))";
    return is_active() && fnmatch(illegal, basename(path), FNM_EXTMATCH | FNM_CASEFOLD | FNM_NOESCAPE) == 0;
}

int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);
    if (flags & O_CREAT && has_illegal_name(path)) return refuse_path("use this name", path);
    return openat64(AT_FDCWD, path, flags, mode);
}

int mkdir(const char *path, mode_t mode) {
    if (has_illegal_name(path)) return refuse_path("use this name", path);
    return mkdirat(AT_FDCWD, path, mode);
}

// ---- Renames

// Returns whether this process has a file open whose path is `path` followed by `next`: '\0' for itself, or '/' for its files.
static bool has_open(const char *path, char next) {
    char wanted[PATH_MAX];
    if (!realpath(path, wanted)) return false;
    DIR *files = opendir("/proc/self/fd");
    if (!files) return false;
    size_t length = strlen(wanted);
    bool is_found = false;
    for (struct dirent *entry; !is_found && (entry = readdir(files));) {
        char open_path[PATH_MAX];
        find_path(atoi(entry->d_name), open_path);
        is_found = strncmp(open_path, wanted, length) == 0 && open_path[length] == next;
    }
    closedir(files);
    return is_found;
}

static bool stays_open(const char *path, char next) {
    for (int waited_ms = 0; has_open(path, next); waited_ms += 10) {
        if (waited_ms >= RENAME_WAIT_MS) return true;
        usleep(10 * 1000);
    }
    return false;
}

int rename(const char *from, const char *to) {
    struct stat status;
    if (is_active() && lstat(from, &status) == 0) {
        if (has_illegal_name(to)) return refuse_path("use this name", to);
        if (S_ISDIR(status.st_mode) && stays_open(from, '/')) return refuse_path("rename a directory with an open file", from);
        // Only recent versions of NTFS allow this.
        if (stays_open(to, '\0')) return refuse_path("replace an open file", to);
    }
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

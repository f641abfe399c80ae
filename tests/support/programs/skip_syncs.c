/* A library for LD_PRELOAD. While the file $SKIP_SYNCS_FLAG exists, it skips the syncs of every file whose path
 * contains $SKIP_SYNCS_OF. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_skipped(int descriptor) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    return access(getenv("SKIP_SYNCS_FLAG"), F_OK) == 0 && readlink(link, path, sizeof path - 1) > 0 &&
           strstr(path, getenv("SKIP_SYNCS_OF")) != NULL;
}

int fsync(int descriptor) { return is_skipped(descriptor) ? 0 : (int)syscall(SYS_fsync, descriptor); }

int fdatasync(int descriptor) { return is_skipped(descriptor) ? 0 : (int)syscall(SYS_fdatasync, descriptor); }

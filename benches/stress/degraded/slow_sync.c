/* Usage: slow_sync FILE PROGRAM [ARGUMENT...]
 *
 * Becomes PROGRAM, and delays each of its syncs by the microseconds in FILE, while that exists.
 * It uses seccomp (Linux 5.5), because Go does not call libc, and so ignores a preloaded library. */

#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { CONCURRENT_SYNCS = 4, RETRY_MICROS = 1000 };

static int listener;
static const char *delay_path;

static void wait_for_delay(void) {
    FILE *file = fopen(delay_path, "r");
    if (!file) return;

    unsigned micros;
    if (fscanf(file, "%u", &micros) == 1) usleep(micros);
    fclose(file);
}

static void *delay_syncs(void *unused) {
    for (;;) {
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) != 0) {
            usleep(RETRY_MICROS);
            continue;
        }
        wait_for_delay();
        struct seccomp_notif_resp reply = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &reply);
    }
    return unused;
}

static int intercept_syncs(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fdatasync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fsync, 1, 0),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0) return -1;
    return (int)syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
}

static int fail(const char *what) {
    perror(what);
    return 1;
}

int main(int count, char **arguments) {
    if (count < 3) {
        fputs("usage: slow_sync FILE PROGRAM [ARGUMENT...]\n", stderr);
        return 2;
    }
    delay_path = arguments[1];
    listener = intercept_syncs();
    if (listener < 0) return fail("slow_sync: seccomp of Linux 5.5 or newer is needed");

    /* The program keeps this process's id, so that signals reach it. The child ends with it. */
    pid_t program = getpid();
    pid_t child = fork();
    if (child < 0) return fail("slow_sync: fork");
    if (child > 0) {
        execvp(arguments[2], arguments + 2);
        return fail(arguments[2]);
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != program) return 0;

    for (int i = 1; i < CONCURRENT_SYNCS; i++) {
        pthread_t thread;
        pthread_create(&thread, NULL, delay_syncs, NULL);
    }
    delay_syncs(NULL);
}

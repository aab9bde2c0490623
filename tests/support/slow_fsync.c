/* LD_PRELOAD: the file $SLOW_FSYNC_FILE controls each fsync and fdatasync. A number delays it by that many microseconds,
   "EIO" makes it fail, and "HANG" blocks it until the file says something else. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { ORDER_BYTES = 32, POLL_US = 20000 };

static void read_order(char *text) {
    const char *path = getenv("SLOW_FSYNC_FILE");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    ssize_t length = fd < 0 ? 0 : read(fd, text, ORDER_BYTES - 1);
    text[length < 0 ? 0 : length] = 0;
    if (fd >= 0) close(fd);
}

static int delayed(void) {
    char text[ORDER_BYTES];
    for (read_order(text); !strncmp(text, "HANG", 4); read_order(text)) usleep(POLL_US);
    if (!strncmp(text, "EIO", 3)) {
        errno = EIO;
        return -1;
    }
    if (atoi(text) > 0) usleep(atoi(text));
    return 0;
}

int fsync(int fd) {
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    return delayed() ? -1 : real(fd);
}

int fdatasync(int fd) {
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    return delayed() ? -1 : real(fd);
}

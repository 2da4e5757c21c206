// For LD_PRELOAD. While $FAULTS/hang exists, fsync blocks. While $FAULTS/eio exists, checkpoints cannot be opened.
#define _GNU_SOURCE
#include <errno.h>
#include <fnmatch.h>
#include <limits.h>
#include <linux/fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_injected(const char* fault) {
  char file[PATH_MAX];
  snprintf(file, sizeof file, "%s/%s", getenv("FAULTS"), fault);
  return access(file, F_OK) == 0;
}

int fsync(int descriptor) {
  while (is_injected("hang")) usleep(20000);
  return syscall(SYS_fsync, descriptor);
}

int open64(const char* file, int flags, int mode) {
  if (fnmatch("*.safetensors", file, 0) != 0 || !is_injected("eio")) {
    return syscall(SYS_openat, AT_FDCWD, file, flags, mode);
  }
  errno = EIO;
  return -1;
}

#include "send_receive/shared_counters.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>

#include "failure.h"

namespace hayate::send_receive {

SharedCounters::SharedCounters(const std::string& name, size_t count)
    : path_("/dev/shm/" + name), bytes_(count * sizeof(uint64_t)) {
  const int file = open(path_.c_str(), O_CREAT | O_RDWR | O_CLOEXEC, 0600);
  int problem = file < 0 ? errno : posix_fallocate(file, 0, bytes_);
  if (problem == 0) {
    void* const memory = mmap(nullptr, bytes_, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (memory == MAP_FAILED)
      problem = errno;
    else
      host_ = static_cast<uint64_t*>(memory);
  }
  if (file >= 0) close(file);
  if (problem != 0) throw Failure(Code::kAborted, path_ + ": " + std::strerror(problem));
  const cuda::Driver& driver = cuda::Load();
  cuda::Check(driver.host_register(host_, bytes_, cuda::kHostPortable | cuda::kHostMapped),
              "sharing memory with other ranks");
  cuda::Check(driver.host_address(&device_, host_, 0), "sharing memory with other ranks");
}

SharedCounters::~SharedCounters() {
  Unlink();
  cuda::Load().host_unregister(host_);
  munmap(host_, bytes_);
}

void SharedCounters::Unlink() const { unlink(path_.c_str()); }

}  // namespace hayate::send_receive

// The exchange of one rank on an emulated GPU, for all-reduce.test.ts. Reads a command from each line of its input, and
// prints an answer.
#include <fstream>
#include <iostream>
#include <iterator>
#include <sstream>

#include "gpu/all_reduce/all_reduce.h"
#include "emulated_nccl.h"

hayate::cuda::Driver hayate::cuda::Emulated() { return emulated::MemoryDriver(); }

namespace {

using hayate::ThrowInvalidArgument;

template <typename Number>
std::vector<Number> NumbersOf(const std::string& file) {
  std::ifstream in(file, std::ios::binary);
  const std::string bytes((std::istreambuf_iterator<char>(in)), std::istreambuf_iterator<char>());
  std::vector<Number> numbers(bytes.size() / sizeof(Number));
  std::memcpy(numbers.data(), bytes.data(), bytes.size());
  return numbers;
}

constexpr const char* kHex = "0123456789abcdef";

std::string HexOf(const hayate::UniqueIds& unique_id) {
  std::string hex;
  for (const hayate::nccl::UniqueId& id : unique_id) {
    for (const unsigned char byte : id.bytes) (hex += kHex[byte / 16]) += kHex[byte % 16];
  }
  return hex;
}

hayate::UniqueIds UniqueIdOf(const std::string& hex) {
  hayate::UniqueIds unique_id;
  for (size_t at = 0; at < hex.size() / 2; at++) {
    const auto digit = [&](size_t of) { return std::string(kHex).find(hex[of]); };
    unique_id[at / 128].bytes[at % 128] = static_cast<char>(16 * digit(2 * at) + digit(2 * at + 1));
  }
  return unique_id;
}

// Names of errors as in native/gpu/all-reduce.ts.
const char* NameOf(TF_Code code) {
  if (code == TF_DEADLINE_EXCEEDED) return "allReduceTimeout";
  return code == TF_ABORTED || code == TF_CANCELLED ? "peerLost" : "kernelFailed";
}

class Rank {
 public:
  Rank() {
    driver_.stream_create(&compute_, 0, 0);
    kernels_ = std::make_unique<hayate::GpuKernels>(0, compute_);
    clock_ = std::make_unique<hayate::GpuClock>(compute_);
    all_reduce_ = std::make_unique<hayate::GpuAllReduce>(nullptr, compute_, *kernels_, *clock_, &memory_);
  }

  std::string Follow(std::istream& order) {
    std::string what;
    order >> what;
    if (what == "unique-id") return HexOf(hayate::GpuAllReduce::GetUniqueId());
    if (what == "connect")
      Connect(order);
    else if (what == "cancel")
      CancelLater(order);
    else if (what == "prepare")
      Prepare(order);
    else if (what == "sum")
      Sum(order);
    else if (what == "windows")
      return all_reduce_->HasWindows() ? "open" : "closed";
    else if (what == "close")
      all_reduce_->Close();
    else if (what != "hello")
      ThrowInvalidArgument("there is no order " + what);
    return "done";
  }

 private:
  float* Take(size_t elements) { return static_cast<float*>(memory_.Take(elements * sizeof(float))); }

  // connect INVITATION RANK WORLD_SIZE TIMEOUT_MS
  void Connect(std::istream& order) {
    std::string hex;
    int rank, world_size, timeout;
    order >> hex >> rank >> world_size >> timeout;
    world_size_ = world_size;
    all_reduce_->Connect({UniqueIdOf(hex), rank, world_size, &cancelled_, std::chrono::milliseconds(timeout)});
  }

  // cancel AFTER_MS
  void CancelLater(std::istream& order) {
    int after;
    order >> after;
    std::thread([this, after] {
      std::this_thread::sleep_for(std::chrono::milliseconds(after));
      cancelled_ = 1;
    }).detach();
  }

  // prepare PLAN URGENT BULK IS_ONE_HOST: the file with the plan, and the sizes of the receive buffers in elements
  void Prepare(std::istream& order) {
    std::string file;
    size_t urgent, bulk;
    bool is_one_host;
    order >> file >> urgent >> bulk >> is_one_host;
    const std::vector<double> plan = NumbersOf<double>(file);
    for (float* const buffer : received_) memory_.Give(buffer);
    received_ = {Take(urgent), Take(bulk)};
    all_reduce_->ranks().Prepare(hayate::AllReducePlanOf(plan.data(), plan.size(), world_size_, {urgent, bulk}),
                                 {received_[0], received_[1]}, is_one_host);
  }

  // sum GRADIENTS SUMS ELEMENTS…: the files to read and to write, and the size of each bucket. The last bucket is
  // started first, and the sum of the first one is needed first.
  void Sum(std::istream& order) {
    std::string from, to;
    order >> from >> to;
    const std::vector<float> localGradients = NumbersOf<float>(from);
    float* const made = Take(localGradients.size());
    std::vector<float> sums(localGradients.size());
    hayate::AllReduceThread& ranks = all_reduce_->ranks();
    std::vector<size_t> first{0};
    for (size_t elements; order >> elements;) first.push_back(first.back() + elements);
    if (first.back() != sums.size() || first.size() != ranks.plan().size() + 1)
      ThrowInvalidArgument("the plan has other buckets");
    for (size_t at = ranks.plan().size(); at-- > 0;) {
      const size_t start = first[at], bytes = (first[at + 1] - start) * sizeof(float);
      emulated::AddCopy(compute_, made + start, localGradients.data() + start, bytes);
      all_reduce_->Start(at, made + start);
    }
    for (size_t at = 0; at < ranks.plan().size(); at++) {
      all_reduce_->Join(at);
      const size_t start = first[at], bytes = (first[at + 1] - start) * sizeof(float);
      emulated::AddCopy(compute_, sums.data() + start, made + start, bytes);
    }
    driver_.stream_synchronize(compute_);
    ranks.ThrowIfFailed();
    if (all_reduce_->Waited() < 0) ThrowInvalidArgument("the GPU has waited for less than no time");
    memory_.Give(made);
    std::ofstream(to, std::ios::binary).write(reinterpret_cast<const char*>(sums.data()), sums.size() * sizeof(float));
  }

  const hayate::cuda::Driver& driver_ = hayate::cuda::Load();
  hayate::cuda::Stream compute_ = nullptr;
  std::unique_ptr<hayate::GpuKernels> kernels_;
  std::unique_ptr<hayate::GpuClock> clock_;
  int world_size_ = 0;
  volatile int32_t cancelled_ = 0;
  hayate::GpuMemory memory_{[] { return hayate::MemoryStatistics{}; }, driver_, 0, size_t{1} << 30};
  std::vector<float*> received_;
  std::unique_ptr<hayate::GpuAllReduce> all_reduce_;  // destroyed first
};

}  // namespace

int main() {
  Rank rank;
  for (std::string line; std::getline(std::cin, line);) {
    std::istringstream order(line);
    try {
      std::cout << rank.Follow(order) << std::endl;
    } catch (const hayate::Failure& failure) {
      std::string text = failure.what();
      std::replace(text.begin(), text.end(), '\n', ' ');
      std::cout << "failed " << NameOf(failure.code) << ' ' << text << std::endl;
    }
  }
  return 0;
}

#include "gpu/kernels/update_batches.h"

#include <algorithm>
#include <cmath>
#include <cstring>

namespace hayate {
namespace {

// An update with more elements is started alone, since the launch takes little of its time.
constexpr size_t kMaxElements = 1 << 20;
constexpr size_t kMaxElementsOfEntry = size_t{1} << 30;

// Memory that an update reads or writes. Null for slots that it does not have.
std::array<const float*, 5> MemoryOf(const Updated& m) { return {m.variable, m.first, m.second, m.third, m.sum}; }

Updated From(const Updated& m, size_t first) {
  const auto from = [first](auto* memory) { return memory == nullptr ? nullptr : memory + first; };
  return {from(m.variable), from(m.first), from(m.second), from(m.third), from(m.sum)};
}

bool NeedsNorms(const GpuUpdates::Request& r) {
  return r.kind == kLamb || r.kind == kGradientNorm || r.kind == kLambNorms || std::isfinite(r.rule.clip_norm);
}

}  // namespace

// Updates that are started together run in any order, so none may use memory that another one writes. That includes the
// norms, which one kind measures and another one reads.
bool GpuUpdates::Fits(const Request& r) const {
  if (NeedsNorms(r) && measuring_ != -1 && measuring_ != r.kind) return false;
  for (const float* const memory : MemoryOf(r.memory)) {
    if (touched_.count(memory) > 0) return false;
  }
  const UpdateBatch& batch = waiting_[r.kind].batch;
  if (batch.count == 0) return true;
  const size_t entries = (r.length + kMaxElementsOfEntry - 1) / kMaxElementsOfEntry;
  const bool starts = (r.kind == kGradientNorm || r.kind == kLambNorms) && r.rule.option != 0;
  return !starts && batch.count + entries <= UpdateBatch::kEntries &&
         std::memcmp(&batch.rule, &r.rule, sizeof r.rule) == 0;
}

void GpuUpdates::Add(const Request& r) {
  if (!Fits(r)) Start();
  auto& [batch, blocks] = waiting_[r.kind];
  batch.rule = r.rule;
  batch.bad = bad_;
  for (size_t first = 0; first < r.length; first += kMaxElementsOfEntry) {
    const size_t length = std::min(kMaxElementsOfEntry, r.length - first);
    batch.entries[batch.count++] = {From(r.memory, first), static_cast<unsigned>(length), blocks, r.tag};
    blocks += BlocksFor(length);
  }
  for (const float* const memory : MemoryOf(r.memory)) {
    if (memory != nullptr) touched_.insert(memory);
  }
  if (NeedsNorms(r)) measuring_ = r.kind;
  elements_ += r.length;
  if (elements_ >= kMaxElements) Start();
}

void GpuUpdates::Start() {
  touched_.clear();
  elements_ = 0;
  measuring_ = -1;
  for (size_t kind = 0; kind < waiting_.size(); kind++) {
    auto& [batch, blocks] = waiting_[kind];
    if (batch.count > 0) kernels_.Update(static_cast<UpdateKind>(kind), batch, blocks);
    batch.count = 0;
    blocks = 0;
  }
}

}  // namespace hayate

#pragma once

#include "failure.h"
#include "pjrt/plugin.h"

namespace hayate {

class Event {
 public:
  Event(const Plugin& plugin, PJRT_Event* event) : plugin_(plugin), event_(event) {}
  ~Event() { PJRT_CALL(plugin_, Event_Destroy, .event = event_); }
  Event(const Event&) = delete;
  Event& operator=(const Event&) = delete;

  bool IsReady() const { return PJRT_CALL(plugin_, Event_IsReady, .event = event_).is_ready; }
  // Blocks until the event is ready. Throws Failure if the event's operation has failed.
  void Await() const { PJRT_CALL(plugin_, Event_Await, .event = event_); }
  void AwaitIgnoringError() const {
    try {
      Await();
    } catch (const Failure&) {
    }
  }

 private:
  const Plugin& plugin_;
  PJRT_Event* const event_;
};

}  // namespace hayate

// One library that replaces libcuda, libnccl and XLA's CUDA plugin. See docs/design/communication.md.
#include "driver.h"
#include "nccl.h"
#include "plugin.h"

// TensorFlow's names that the addon's headers mention. Programs that use none of TensorFlow are compiled with this
// file, without TensorFlow itself.
#pragma once

enum TF_Code {
  TF_CANCELLED = 1,
  TF_INVALID_ARGUMENT = 3,
  TF_DEADLINE_EXCEEDED = 4,
  TF_NOT_FOUND = 5,
  TF_RESOURCE_EXHAUSTED = 8,
  TF_FAILED_PRECONDITION = 9,
  TF_ABORTED = 10,
  TF_OUT_OF_RANGE = 11,
  TF_UNIMPLEMENTED = 12,
  TF_INTERNAL = 13,
};
enum TF_DataType { TF_FLOAT = 1 };
struct TFE_Context;
struct TFE_TensorHandle;

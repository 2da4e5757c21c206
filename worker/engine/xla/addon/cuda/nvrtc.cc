#include "cuda/nvrtc.h"

#include "dynamic_library.h"
#include "failure.h"

namespace hayate::cuda {

std::string CompileCubin(const std::string& nvrtc_file, const std::string& source, int architecture) {
  const DynamicLibrary nvrtc(nvrtc_file, "NVRTC");
  int (*create)(void**, const char*, const char*, int, const char* const*, const char* const*);
  int (*compile)(void*, int, const char* const*);
  int (*destroy)(void**);
  nvrtc.Find("nvrtcCreateProgram", &create);
  nvrtc.Find("nvrtcCompileProgram", &compile);
  nvrtc.Find("nvrtcDestroyProgram", &destroy);

  void* program = nullptr;
  if (create(&program, source.c_str(), "kernels.cu", 0, nullptr, nullptr) != 0) {
    throw Failure(Code::kInternal, "NVRTC cannot create a program");
  }
  const std::string target = "--gpu-architecture=sm_" + std::to_string(architecture);
  const char* const options[] = {target.c_str(), "--std=c++17"};
  const bool is_compiled = compile(program, std::size(options), options) == 0;

  int (*output_size)(void*, size_t*);
  int (*read_output)(void*, char*);
  nvrtc.Find(is_compiled ? "nvrtcGetCUBINSize" : "nvrtcGetProgramLogSize", &output_size);
  nvrtc.Find(is_compiled ? "nvrtcGetCUBIN" : "nvrtcGetProgramLog", &read_output);
  size_t size = 0;
  output_size(program, &size);
  std::string output(size, '\0');
  read_output(program, output.data());
  destroy(&program);
  if (!is_compiled) throw Failure(Code::kInternal, "NVRTC failed: " + output);
  return output;
}

}  // namespace hayate::cuda

#pragma once

#include <string>

namespace hayate::cuda {

// Compiles CUDA source to a cubin for `architecture`, such as 90. Needs no GPU. Throws Failure with the compiler log.
std::string CompileCubin(const std::string& nvrtc_file, const std::string& source, int architecture);

}  // namespace hayate::cuda

import type { PartialWheel, WheelSet } from '../wheel.ts';

export const pluginFiles = {
  cpu: 'xla_plugins/xla_cpu_pjrt/xla_cpu_pjrt.so',
  gpu: 'jax_plugins/xla_cuda13/xla_cuda_plugin.so',
};

export const includeDirectories = ['xla_plugins/xla_cpu_pjrt/include', 'jaxlib/include'];

const tags = { pythonVersion: '3.12', platform: 'manylinux_2_27_x86_64' };

const pjrtHeader: PartialWheel = {
  ...tags,
  package: 'xla-cpu-pjrt',
  version: '0.0.1',
  bytes: 63_461_052,
  sha256: '55837b6b7b47daa717f2d9a5a03563ea0ceaa338d06a81a1e2d3f060d960decc',
  files: ['xla_plugins/xla_cpu_pjrt/include/pjrt_c_api.h'],
  unpackedBytes: 106_019,
};

const ffiHeader: PartialWheel = {
  ...tags,
  package: 'jaxlib',
  version: '0.11.2',
  bytes: 89_896_206,
  sha256: '6338a1f0956f60d02529404ac33a8070015a52635cdb6bbb15d0d199757077bb',
  files: ['jaxlib/include/xla/ffi/api/c_api.h'],
  unpackedBytes: 31_053,
};

/** The CUDA wheels. XLA needs ptxas and libdevice to compile, but not cuFFT, cuSOLVER, cuSPARSE or CUPTI. */
const cudaWheels: readonly PartialWheel[] = [
  {
    ...tags,
    package: 'jax-cuda13-pjrt',
    version: '0.11.2',
    bytes: 134_162_640,
    sha256: 'e5ff589d43064913bb74027682d89639c7ea48f9f81c2bae6fc75117e913f93e',
    files: [pluginFiles.gpu],
    unpackedBytes: 411_465_856,
  },
  {
    ...tags,
    platform: 'manylinux2014_x86_64',
    package: 'nvidia-cuda-nvcc',
    version: '13.0.88',
    bytes: 37_384_532,
    sha256: '56fe502eb77625a12f25172caa3cdddb4e4c8ba2c8c17dba44b164761b380f03',
    files: ['nvidia/cu13/bin/ptxas', 'nvidia_cuda_nvcc-13.0.88.dist-info/licenses/License.txt'],
    unpackedBytes: 37_800_790,
  },
  {
    ...tags,
    platform: 'manylinux2010_x86_64',
    package: 'nvidia-nvvm',
    version: '13.0.88',
    bytes: 61_601_415,
    sha256: 'c5f41ffeb6466944a026dfa5317d7d85355c119bbec279205d22f1869d1054e0',
    files: ['nvidia/cu13/nvvm/libdevice/libdevice.10.bc', 'nvidia_nvvm-13.0.88.dist-info/licenses/License.txt'],
    unpackedBytes: 523_394,
  },
  {
    ...tags,
    platform: 'manylinux2014_x86_64',
    package: 'nvidia-cuda-runtime',
    version: '13.0.96',
    bytes: 2_243_632,
    sha256: '7f82250d7782aa23b6cfe765ecc7db554bd3c2870c43f3d1821f1d18aebf0548',
    files: ['nvidia/cu13/lib/libcudart.so.13', 'nvidia_cuda_runtime-13.0.96.dist-info/licenses/License.txt'],
    unpackedBytes: 763_550,
  },
  {
    ...tags,
    platform: 'manylinux2010_x86_64',
    package: 'nvidia-cuda-nvrtc',
    version: '13.0.88',
    bytes: 90_215_200,
    sha256: 'ad9b6d2ead2435f11cbb6868809d2adeeee302e9bb94bcf0539c7a40d80e8575',
    files: [
      'nvidia/cu13/lib/libnvrtc-builtins.so.13.0',
      'nvidia/cu13/lib/libnvrtc.so.13',
      'nvidia_cuda_nvrtc-13.0.88.dist-info/licenses/License.txt',
    ],
    unpackedBytes: 113_777_942,
  },
  {
    ...tags,
    package: 'nvidia-cublas',
    version: '13.1.0.3',
    bytes: 423_133_236,
    sha256: 'ee8722c1f0145ab246bccb9e452153b5e0515fd094c3678df50b2a0888b8b171',
    files: [
      'nvidia/cu13/lib/libcublas.so.13',
      'nvidia/cu13/lib/libcublasLt.so.13',
      'nvidia_cublas-13.1.0.3.dist-info/licenses/License.txt',
    ],
    unpackedBytes: 595_832_838,
  },
  {
    ...tags,
    package: 'nvidia-cudnn-cu13',
    version: '9.19.0.56',
    bytes: 366_066_321,
    sha256: 'd20e1734305e9d68889a96e3f35094d733ff1f83932ebe462753973e53a572bf',
    files: [
      'nvidia/cudnn/lib/libcudnn.so.9',
      'nvidia/cudnn/lib/libcudnn_adv.so.9',
      'nvidia/cudnn/lib/libcudnn_cnn.so.9',
      'nvidia/cudnn/lib/libcudnn_engines_precompiled.so.9',
      'nvidia/cudnn/lib/libcudnn_engines_runtime_compiled.so.9',
      'nvidia/cudnn/lib/libcudnn_graph.so.9',
      'nvidia/cudnn/lib/libcudnn_heuristic.so.9',
      'nvidia/cudnn/lib/libcudnn_ops.so.9',
      'nvidia_cudnn_cu13-9.19.0.56.dist-info/licenses/License.txt',
    ],
    unpackedBytes: 493_428_398,
  },
  {
    ...tags,
    package: 'nvidia-nccl-cu13',
    version: '2.32.7',
    bytes: 206_591_681,
    sha256: 'aeb74cd018c1825f5bd5a7c3420a288c648001368b85ac3c5569aa4e7658d4ca',
    files: ['nvidia/nccl/lib/libnccl.so.2', 'nvidia_nccl_cu13-2.32.7.dist-info/licenses/License.txt'],
    unpackedBytes: 198_674_895,
  },
];

/** The C headers for compiling the addon. Needed only in a clone of the repository, which has no prebuilt addon. */
export const headerWheels: WheelSet = { name: 'xla-headers', wheels: [pjrtHeader, ffiHeader] };

export const pluginWheels: Readonly<Record<'cpu' | 'gpu', WheelSet>> = {
  cpu: { name: 'xla-cpu', wheels: [{ ...pjrtHeader, files: [pluginFiles.cpu], unpackedBytes: 259_284_552 }] },
  gpu: { name: 'xla-cuda', wheels: cudaWheels },
};

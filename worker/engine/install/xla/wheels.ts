import type { PartialWheel, WheelSet } from '../wheel-set.ts';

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

/** What the addon is compiled against. The other sets include these files. */
export const headerWheels: WheelSet = { name: 'xla-headers', wheels: [pjrtHeader, ffiHeader] };

export const pluginWheels: Readonly<Record<'cpu' | 'gpu', WheelSet>> = {
  cpu: {
    name: 'xla-cpu',
    wheels: [{ ...pjrtHeader, files: [...pjrtHeader.files, pluginFiles.cpu], unpackedBytes: 259_390_571 }, ffiHeader],
  },
  gpu: { name: 'xla-cuda', wheels: [pjrtHeader, ffiHeader] },
};

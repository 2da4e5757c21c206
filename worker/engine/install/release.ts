/** A Python wheel. The tags identify one exact file, regardless of which Python runs pip. */
export interface Wheel {
  package: string;
  version: string;
  pythonVersion: string;
  platform: string;
  bytes: number;
  sha256: string;
}

/** The TensorFlow release that the native engine links against. */
export interface Release extends Wheel {
  /** Directory name in the cache. */
  name: string;
  /** Path prefixes of the libraries and headers to unpack. */
  members: readonly string[];
  /** Disk space for downloading and unpacking. */
  diskBytes: number;
}

const libraries = ['tensorflow/libtensorflow_cc.so.2', 'tensorflow/libtensorflow_framework.so.2'];

/** The addon uses only the C API. */
export const cpuRelease: Release = {
  name: '2.21.0-cpu',
  version: '2.21.0',
  package: 'tensorflow-cpu',
  pythonVersion: '3.11',
  platform: 'manylinux_2_27_x86_64',
  members: [
    ...libraries,
    'tensorflow/include/tensorflow/c/',
    'tensorflow/include/tensorflow/core/platform/ctstring',
    'tensorflow/include/tsl/platform/ctstring',
    'tensorflow/include/xla/tsl/c/',
  ],
  bytes: 273_829_956,
  sha256: '2b847d217b02ee7731ed91431daf3250daa0196c3c94614d23be27232e6e5b6c',
  diskBytes: 1_500_000_000,
};

import path from 'node:path';
import { cachePaths } from '../../../worker/engine/install/cache.ts';
import { cpuRelease } from '../../../worker/engine/install/release.ts';

/** Version of both tfjs-node and tfjs-core. */
export const stockVersion = '4.22.0';

/** Paths of a tfjs-node installation built against the native engine's TensorFlow library. */
export interface StockPaths {
  /** Created atomically when the installation is complete. */
  directory: string;
  /** Contains tfjs-node and its dependency google-protobuf. */
  modules: string;
  /** The tfjs-node addon, compiled against `library`. */
  binding: string;
  /** Libraries and headers that `hayate native` has installed. */
  library: string;
}

/** `env` determines the cache directory, as it does for the native engine. */
export function stockPaths(env: Readonly<Record<string, string | undefined>>): StockPaths {
  const { root, library } = cachePaths(env, cpuRelease);
  return stockPathsIn(path.join(root, `stock-tfjs-${stockVersion}-cpu`), library);
}

export function stockPathsIn(directory: string, library: string): StockPaths {
  return {
    directory,
    modules: path.join(directory, 'node_modules'),
    binding: path.join(directory, 'binding.node'),
    library,
  };
}

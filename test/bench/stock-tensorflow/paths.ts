import path from 'node:path';
import { cacheRoot } from '../../../worker/install/cache.ts';

/** Version of both tfjs-node and tfjs-core. */
export const stockVersion = '4.22.0';

/** Paths of a tfjs-node installation built against a current libtensorflow. */
export interface StockPaths {
  /** Created atomically when the installation is complete. */
  directory: string;
  /** Contains tfjs-node and its dependency google-protobuf. */
  modules: string;
  /** The tfjs-node addon, compiled against `library`. */
  binding: string;
  /** TensorFlow's libraries and headers. */
  library: string;
}

/** `env` determines the cache directory, as it does for XLA. */
export function stockPaths(env: Readonly<Record<string, string | undefined>>): StockPaths {
  return stockPathsIn(path.join(cacheRoot(env), `tfjs-node-${stockVersion}`));
}

export function stockPathsIn(directory: string): StockPaths {
  return {
    directory,
    modules: path.join(directory, 'node_modules'),
    binding: path.join(directory, 'binding.node'),
    library: path.join(directory, 'libtensorflow', 'tensorflow'),
  };
}

import path from 'node:path';
import { cacheRoot } from '@hayate/worker/engine/install/cache.ts';

export function cacheDirectory(name: string): string {
  return path.join(path.dirname(cacheRoot(process.env)), name);
}

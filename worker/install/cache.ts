import path from 'node:path';

/** Returns the cache directory `hayate/<name>` under XDG_CACHE_HOME, HOME/.cache or /var/cache. */
export function cacheRoot(env: NodeJS.ProcessEnv, name = 'native'): string {
  const home = env['HOME'];
  return path.join(env['XDG_CACHE_HOME'] || (home ? path.join(home, '.cache') : '/var/cache'), 'hayate', name);
}

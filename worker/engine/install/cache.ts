import path from 'node:path';

/** Where native libraries are installed: under XDG_CACHE_HOME, else HOME/.cache, else /var/cache. */
export function cacheRoot(env: Readonly<Record<string, string | undefined>>): string {
  const home = env['HOME'];
  return path.join(env['XDG_CACHE_HOME'] || (home ? path.join(home, '.cache') : '/var/cache'), 'hayate', 'native');
}

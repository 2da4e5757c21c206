import path from 'node:path';

export function cacheRoot(env: NodeJS.ProcessEnv, name = 'native'): string {
  const home = env['HOME'];
  return path.join(env['XDG_CACHE_HOME'] || (home ? path.join(home, '.cache') : '/var/cache'), 'hayate', name);
}

import { appFolder, cudaFolder } from './plan.ts';

/** Maps each `./hayate` subcommand to its entry module. */
export const commands: Readonly<Record<string, string>> = {
  bench: 'test/bench/main.ts',
  compare: 'test/comparison/main.ts',
  worker: 'worker/main.ts',
  doctor: 'worker/engine/install/main.ts doctor',
  'link-cuda': 'worker/engine/install/main.ts link-cuda',
};

/** Returns the bundle's launcher. All paths are relative to the script, so the bundle is relocatable. */
export function launcherScript(usesHostCuda: boolean): string {
  const cases = Object.entries(commands).map(([name, entry]) => `  ${name}) set -- "$app"/${entry} "$@" ;;`);
  // Bundled libraries need no LD_LIBRARY_PATH, which would also affect other programs that a benchmark starts.
  const hostCuda = usesHostCuda
    ? `export LD_LIBRARY_PATH="$here/${cudaFolder}\${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"\n`
    : '';
  return `#!/bin/sh
# Runs a part of Hayate on the Node, the engine and the libraries of this folder.
set -eu
here=$(CDPATH= cd -- "$(dirname -- "$0")" && pwd -P)
app=$here/${appFolder}
export XDG_CACHE_HOME="$here/cache"
${hostCuda}export PATH="$here/bin:$PATH"
command=\${1:-}
[ $# -eq 0 ] || shift
case $command in
${cases.join('\n')}
  node) ;;
  *)
    echo "usage: ./hayate ${Object.keys(commands).join(' | ')} | node [arguments]" >&2
    exit 2 ;;
esac
exec "$here/bin/node" "$@"
`;
}

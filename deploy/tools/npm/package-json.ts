export interface PackageJson {
  version: string;
  description?: string;
  license: string;
  engines?: Readonly<Record<string, string>>;
  dependencies?: Readonly<Record<string, string>>;
  optionalDependencies?: Readonly<Record<string, string>>;
  peerDependencies?: Readonly<Record<string, string>>;
}

const entry = (module: string) => ({ types: `${module}.d.ts`, default: `${module}.js` });

/** The package.json of `hayate`: one package with the dependencies of all workspaces. */
export function describePackage(root: PackageJson, workspaces: readonly PackageJson[]): object {
  const { version, description, license, engines, optionalDependencies } = root;
  // Depend on @types/node, because training programs import Node's built-in modules.
  const types = Object.entries(root.dependencies ?? {}).filter(([name]) => name === '@types/node');
  const needed = [...types, ...workspaces.flatMap(({ dependencies = {} }) => Object.entries(dependencies))]
    .filter(([name]) => !name.startsWith('@hayate/'))
    .sort(([a], [b]) => (a < b ? -1 : 1));
  const peers = workspaces.flatMap(({ peerDependencies = {} }) => Object.entries(peerDependencies));
  return {
    name: 'hayate',
    version,
    description,
    license,
    type: 'module',
    engines,
    bin: { hayate: 'deploy/cli/hayate.js' },
    exports: { '.': entry('./worker/api'), './layers': entry('./worker/engine/tfjs/layers/register') },
    dependencies: Object.fromEntries(needed),
    optionalDependencies,
    peerDependencies: Object.fromEntries(peers),
    peerDependenciesMeta: Object.fromEntries(peers.map(([name]) => [name, { optional: true }])),
  };
}

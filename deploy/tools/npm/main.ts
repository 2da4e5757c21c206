/** Entry point of `npm run pack`. Builds hayate-VERSION.tgz, which also has the prebuilt XLA addon. */
import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { prebuiltDirectory } from '../../../worker/engine/install/xla/paths.ts';
import { prebuildAddon } from '../addon/prebuild.ts';
import { root, stagePackage } from './stage.ts';

const into = path.resolve(process.argv[2] ?? root);
using staged = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-package-'));
stagePackage(staged.path);
const addonDirectory = path.join(staged.path, path.relative(root, prebuiltDirectory));
await prebuildAddon(addonDirectory, process.env, console.error);
// Remove the license of the XLA plugins. The plugins ship in the container images, but not in the npm package.
rmSync(path.join(addonDirectory, 'XLA-LICENSE.txt'));
execFileSync('npm', ['pack', '--pack-destination', into], { cwd: staged.path, stdio: ['ignore', 'inherit', 'pipe'] });

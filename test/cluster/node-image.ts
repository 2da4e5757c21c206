import { execFile } from 'node:child_process';
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import type { Buildah } from './buildah.ts';

const execute = promisify(execFile);
const caBundle = '/etc/ssl/certs/ca-certificates.crt';

const dockerfile = `
FROM scratch
ADD debian.tar /
COPY files /
RUN ln -s ../lib/node_modules/npm/bin/npm-cli.js /usr/local/bin/npm \\
 && groupadd --gid 1000 node && useradd --uid 1000 --gid node --create-home node \\
 && echo 'cafile=${caBundle}' > /usr/local/etc/npmrc \\
 && printf '[global]\\ncert = ${caBundle}\\n' > /etc/pip.conf
`;

/**
 * Builds a substitute for the official Node image, for machines without registry access: Debian plus the Node and npm
 * of this process. It trusts the host's CA certificates.
 */
export async function buildNodeImage(buildah: Buildah, image: string): Promise<void> {
  const context = mkdtempSync(path.join(tmpdir(), 'hayate-node-image-'));
  const copy = (from: string, to: string) => cpSync(from, path.join(context, 'files', to), { recursive: true });
  try {
    const debian = path.join(context, 'debian.tar');
    await execute('mmdebstrap', ['--variant=minbase', '--include=ca-certificates', 'bookworm', debian]);
    // `npm root --global` is relative to the running Node, which may be the one in node_modules.
    const { stdout: npmCli } = await execute('sh', ['-c', 'realpath "$(command -v npm)"']);
    copy(path.resolve(npmCli.trim(), '../..'), 'usr/local/lib/node_modules/npm');
    copy(process.execPath, 'usr/local/bin/node');
    copy(path.resolve(process.execPath, '../../include'), 'usr/local/include');
    copy(caBundle, caBundle);
    writeFileSync(path.join(context, 'Dockerfile'), dockerfile);
    await buildah.build(image, path.join(context, 'Dockerfile'), context);
  } finally {
    rmSync(context, { recursive: true });
  }
}

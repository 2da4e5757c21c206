/** Formats TypeScript, Markdown and C++, and reports overlong comments. With `--check`, changes nothing. */
import { spawnSync } from 'node:child_process';
import { globSync, readFileSync } from 'node:fs';
import { overlongComments } from './comment-width.ts';

const isCheck = process.argv.includes('--check');
const files = globSync(['*', '.ci/*', '{charts,crds,deploy,docs,operator,test,worker}/**'], {
  // ONNX's schema is an unchanged copy.
  exclude: ['**/node_modules', '**/generated', '**/onnx.proto'],
});
const matching = (pattern: RegExp) => files.filter((file) => pattern.test(file));
const isHandWritten = (file: string) => !readFileSync(file, 'utf8').startsWith('<!-- Generated');

const formatters = {
  biome: isCheck ? ['ci', '--error-on-warnings'] : ['check', '--write'],
  prettier: [isCheck ? '--check' : '--write', '--log-level=warn', ...matching(/\.md$/).filter(isHandWritten)],
  'clang-format': [...(isCheck ? ['--dry-run', '-Werror'] : ['-i']), ...matching(/\.(cc|h)$/)],
};
for (const [command, args] of Object.entries(formatters)) {
  const { status, error } = spawnSync(command, args, { stdio: 'inherit' });
  if (status === 0) continue;
  console.error(error?.message ?? `${command} found problems${isCheck ? '; run npm run format' : ''}`);
  process.exitCode = 1;
}

for (const file of matching(/\.(m?[jt]s|as|proto|css|yaml|sh|py)$|Dockerfile$|^\.ci\//)) {
  for (const line of overlongComments(file, readFileSync(file, 'utf8'))) {
    console.error(`${file}:${line}: wrap this comment at 120 columns`);
    process.exitCode = 1;
  }
}

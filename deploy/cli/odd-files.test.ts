import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { escapeControlCharacters } from './control-characters.ts';
import { readManifestFile } from './manifest-file.ts';
import { terminalScreen } from './progress/screen.ts';

describe('odd files in place of a manifest', () => {
  let directory: string;
  beforeEach(() => (directory = mkdtempSync(join(tmpdir(), 'hayate-odd-files-'))));
  afterEach(() => rmSync(directory, { recursive: true }));
  const write = (content: string | Uint8Array) => {
    writeFileSync(join(directory, 'job.yaml'), content);
    return join(directory, 'job.yaml');
  };
  const validate = (content: string) =>
    spawnSync(process.execPath, [join(import.meta.dirname, 'main.ts'), 'validate', write(content)], {
      encoding: 'utf8',
    });

  it('reads UTF-8, and refuses Windows-1252', () => {
    assert.equal(readManifestFile(write('a: café')).text, 'a: café');
    assert.throws(
      () => readManifestFile(write(Buffer.from('a: café\n', 'latin1'))),
      /not valid UTF-8; save it as UTF-8/,
    );
  });

  it('reads 4 MiB, and refuses one more byte', () => {
    assert.equal(readManifestFile(write('#'.repeat(4 << 20))).text.length, 4 << 20);
    assert.throws(() => readManifestFile(write('#'.repeat((4 << 20) + 1))), { exitCode: 2, message: /exceeds 4 MiB/ });
  });

  it('prints 20 problems, and counts the others', () => {
    const lines = validate('kind: Pod\n---\n'.repeat(50)).stderr.trimEnd().split('\n');
    assert.deepEqual(
      [lines.length, lines[20]],
      [21, '50 problems, of which the first 20 are shown; nothing was started'],
    );
  });

  it('prints no escape sequence of a file', () => {
    assert.match(validate(JSON.stringify({ kind: '\x1b[2J' })).stderr, /kind: is \\u001b\[2J, but/);
  });
});

describe('escapeControlCharacters', () => {
  function written(body: (write: (chunk: string | Uint8Array) => void) => void): string {
    let all = '';
    const stream = { write: (chunk: string | Uint8Array) => Boolean((all += Buffer.from(chunk).toString())) };
    escapeControlCharacters(stream);
    body((chunk) => stream.write(chunk));
    return all;
  }

  it('spells out C0 and C1 characters in strings and in bytes, and keeps the value of JSON', () => {
    const text = 'é\x1b]0;a\x07\x9b\rb\t\r\n';
    for (const chunk of [text, Buffer.from(text)])
      assert.equal(
        written((write) => write(chunk)),
        'é\\u001b]0;a\\u0007\\u009b\\u000db\t\r\n',
      );
    assert.equal(JSON.parse(written((write) => write(JSON.stringify(text)))), text);
  });

  it('lets a screen clear its own lines', () => {
    const output = written((write) => {
      const screen = terminalScreen(write);
      screen.redraw(['a', 'loss\x1b[2J'], []);
      screen.redraw(['b'], []);
      screen.finish();
    });
    assert.equal(output, 'a\nloss\\u001b[2J\x1b[1A\r\x1b[Jb\r\x1b[J');
  });
});

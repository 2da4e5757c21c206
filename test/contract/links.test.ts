import assert from 'node:assert/strict';
import { existsSync, globSync, readFileSync } from 'node:fs';
import path from 'node:path';

const root = path.resolve(import.meta.dirname, '../..');
const readProse = (file: string) => readFileSync(path.join(root, file), 'utf8').replace(/^```.*?^```$/gms, '');

/** Relative targets of inline links, images and link reference definitions. */
function linksOf(file: string): string[] {
  return [...readProse(file).matchAll(/(?:\]\(|^\[[^\]]+\]:\s+)([^)\s]+)/gm)]
    .map(([, target = '']) => target)
    .filter((target) => !target.includes(':'));
}

/** Heading anchors, as GitHub generates them. */
function anchorsOf(file: string): string[] {
  const slugs = [...readProse(file).matchAll(/^#+ (.*)$/gm)].map(([, heading = '']) =>
    heading
      .toLowerCase()
      .replace(/[^\p{L}\p{N}_ -]/gu, '')
      .replaceAll(' ', '-'),
  );
  return slugs.map((slug, at) => {
    const repetitions = slugs.slice(0, at).filter((earlier) => earlier === slug).length;
    return repetitions === 0 ? slug : `${slug}-${repetitions}`;
  });
}

function resolves(file: string, link: string): boolean {
  const [relative, anchor] = link.split('#');
  const target = relative ? path.join(path.dirname(file), relative) : file;
  return existsSync(path.join(root, target)) && (anchor === undefined || anchorsOf(target).includes(anchor));
}

describe('Markdown links', () => {
  it('point to existing files and headings', () => {
    const links = globSync('{*.md,docs/**/*.md}', { cwd: root }).flatMap((file) =>
      linksOf(file).map((link) => ({ file, link })),
    );
    assert.ok(links.length > 20);
    assert.deepEqual(
      links.filter(({ file, link }) => !resolves(file, link)),
      [],
    );
  });
});

// Prepares the source of the manual for mdBook. `make docs` runs it.
//
//   usage: node scripts/manual.mjs DIRECTORY
//
// The pages in docs/ are written to be read in the repository, so a book lacks three things:
//
// - Its table of contents. That is taken from the headings and the lists of docs/README.md.
// - The files outside docs/ that the pages link to. Each becomes a page below repository/.
// - A page that leads to the Rust reference, which `make docs` copies to rust/.

import fs from 'node:fs';
import { posix as path } from 'node:path';

const INDEX = 'docs/README.md';

/** The target of a Markdown link to a file, without its anchor. */
const LINK = /(?<=\]\()(?!\w+:)[^)#\s]+/g;

/** An image in docs/, which is copied unchanged instead of becoming a page. */
const IMAGE = /^docs\/.+\.(png|svg|webp)$/;

const RUST_REFERENCE = `# Rust reference

- [\`axon_core\`](rust/axon_core/index.html): \`Cluster\` and \`Store\`
- [\`axon_server\`](rust/axon_server/index.html): the API and the dashboard of an embedded replica
- [\`axon_cli\`](rust/axon_cli/index.html): Axon's commands in your own program
`;

/** Returns the path in the book of a file or a directory of the repository. */
function pageOf(file) {
	if (file === INDEX) return 'index.md';
	if (file.startsWith('docs/')) return file.slice('docs/'.length);
	return `repository/${file.replace(/\.md$/, '')}.md`;
}

/** Returns a file or a directory of the repository as Markdown. */
function markdownOf(file) {
	if (fs.statSync(file).isDirectory()) {
		const entries = fs.readdirSync(file, { withFileTypes: true });
		const names = entries.filter((entry) => entry.isFile()).map((entry) => entry.name);
		const links = names.map((name) => `- [${name}](${path.basename(file)}/${name})\n`);
		return `# ${file}\n\n${links.join('')}`;
	}

	const text = fs.readFileSync(file, 'utf8');
	if (file.endsWith('.md')) return text;

	const language = path.extname(file).slice(1);
	return `# ${file}\n\n~~~~${language}\n${text}~~~~\n`;
}

/** Returns the lines of the table of contents that docs/README.md gives, and their files. */
function readContents() {
	const lines = [`[Overview](${pageOf(INDEX)})`];
	const files = new Set([INDEX]);

	for (const part of markdownOf(INDEX).split('\n## ').slice(1)) {
		const entries = [...part.matchAll(/^- \[(.+?)\]\((.+?)\)/gm)];
		if (entries.length > 0) lines.push(`\n# ${part.split('\n')[0]}\n`);

		for (const [, title, target] of entries) {
			const file = path.join('docs', target);
			files.add(file);
			lines.push(`- [${title}](${pageOf(file)})`);
		}
	}
	return { lines, files };
}

/** Writes the page of `file` below `source`. Returns the linked files that also need a page. */
function writePage(source, file) {
	const page = pageOf(file);
	const linked = [];

	const relink = (target) => {
		const other = path.join(path.dirname(file), target).replace(/\/$/, '');
		if (!IMAGE.test(other)) linked.push(other);
		return path.relative(path.dirname(page), pageOf(other));
	};

	// Code is left as it is: `calls[0](x)` is not a link.
	const pieces = markdownOf(file).split(/(^~~~~[^]*^~~~~$|^```[^]*?^```$)/m);
	const text = pieces.map((piece, index) => (index % 2 ? piece : piece.replace(LINK, relink)));

	fs.mkdirSync(path.join(source, path.dirname(page)), { recursive: true });
	fs.writeFileSync(path.join(source, page), text.join(''));
	return linked;
}

const book = process.argv[2];
const source = path.join(book, 'src');
fs.rmSync(source, { recursive: true, force: true });
fs.cpSync('docs', source, { recursive: true, filter: (file) => !/\.(md|toml|css)$/.test(file) });
for (const name of ['book.toml', 'book.css']) fs.copyFileSync(`docs/${name}`, `${book}/${name}`);

const { lines, files } = readContents();
const listed = files.size;

// The loop also visits the files that it adds.
for (const file of files) {
	for (const other of writePage(source, file)) files.add(other);
}

fs.writeFileSync(path.join(source, 'rust-reference.md'), RUST_REFERENCE);
lines.push('- [Rust reference](rust-reference.md)');

lines.push('\n# From the repository\n');
for (const file of [...files].slice(listed).sort()) lines.push(`- [${file}](${pageOf(file)})`);
fs.writeFileSync(path.join(source, 'SUMMARY.md'), `${lines.join('\n')}\n`);

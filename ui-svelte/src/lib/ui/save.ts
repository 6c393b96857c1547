/** Downloads `content` as a file. */
export function save(content: Blob, name: string): void {
	const address = URL.createObjectURL(content);
	const link = document.createElement('a');
	link.href = address;
	link.download = name;
	link.click();
	// Once the download has started, it no longer needs the URL.
	setTimeout(() => URL.revokeObjectURL(address), 60_000);
}

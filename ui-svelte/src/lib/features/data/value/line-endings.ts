/** Converts between CRLF line endings and the LF endings that the editor works with. */

export const toLf = (text: string) => text.replaceAll('\r\n', '\n');

export const toCrlf = (text: string) => text.replace(/\r?\n/g, '\r\n');

/** Whether every line ends with CRLF, so that converting to LF and back loses nothing. */
export const usesCrlf = (text: string) => text.includes('\r\n') && toCrlf(toLf(text)) === text;

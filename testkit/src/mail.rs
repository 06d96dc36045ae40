//! Builds messages with attachments.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// A PDF file with one line of text, which has no parentheses or backslashes.
pub fn pdf(text: &str) -> Vec<u8> {
    let content = format!("BT /F 10 Tf 20 700 Td ({text}) Tj ET");
    let objects = [
        "<< /Type /Catalog /Pages 2 0 R >>",
        "<< /Type /Pages /Kids [3 0 R] /Count 1 >>",
        "<< /Type /Page /Parent 2 0 R /MediaBox [0 0 612 792] /Contents 4 0 R /Resources << /Font << /F 5 0 R >> >> >>",
        &format!("<< /Length {} >>\nstream\n{content}\nendstream", content.len()),
        "<< /Type /Font /Subtype /Type1 /BaseFont /Helvetica >>",
    ];

    let mut file = "%PDF-1.4\n".to_owned();
    let mut table = "xref\n0 6\n0000000000 65535 f \n".to_owned();
    for (number, object) in (1..).zip(objects) {
        table += &format!("{:010} 00000 n \n", file.len());
        file += &format!("{number} 0 obj\n{object}\nendobj\n");
    }
    format!("{file}{table}trailer\n<< /Size 6 /Root 1 0 R >>\nstartxref\n{}\n%%EOF\n", file.len())
        .into_bytes()
}

/// A message with the text "See the attached file.", and the file.
pub fn attach(content_type: &str, file: &[u8]) -> String {
    let lines: String = file.chunks(57).map(|chunk| STANDARD.encode(chunk) + "\r\n").collect();
    format!(
        "Subject: A file\r\nMIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=part\r\n\r\n\
         --part\r\n\r\nSee the attached file.\r\n\
         --part\r\nContent-Type: {content_type}\r\nContent-Transfer-Encoding: base64\r\n\r\n{lines}--part--\r\n"
    )
}

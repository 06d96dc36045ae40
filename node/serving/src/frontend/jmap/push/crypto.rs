//! The encryption of a push for its device (RFC 8291), and the signature for its push service (RFC 8292).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jmap::push::PushKeys;
use p256::ecdsa::signature::Signer as _;
use p256::ecdsa::{Signature, SigningKey};
use p256::elliptic_curve::Generate as _;
use p256::elliptic_curve::sec1::ToSec1Point as _;
use p256::pkcs8::DecodePrivateKey as _;
use p256::{PublicKey, SecretKey};
use ring::{aead, hmac};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::json;

const RECORD_BYTES: u32 = 4096;
const LAST_RECORD: u8 = 2;
/// RFC 8292 §2 allows a day.
const SIGNATURE_LIFETIME_S: i64 = 12 * 3600;

fn point(key: &PublicKey) -> Vec<u8> {
    key.to_sec1_point(false).as_bytes().to_vec()
}

fn mac(key: &[u8], parts: &[&[u8]]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.concat())
}

/// HKDF for at most 32 bytes (RFC 5869).
fn derive(salt: &[u8], material: &[u8], info: &[u8]) -> hmac::Tag {
    mac(mac(salt, &[material]).as_ref(), &[info, &[1]])
}

/// The key in `jmap.push.key`.
pub struct ServerKey(SecretKey);

impl ServerKey {
    /// Returns `None` unless the text has a private key on P-256.
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        let (pem, ..) = encoding_rs::UTF_8.decode(pem);
        let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
        let der = der.secret_der();
        SecretKey::from_pkcs8_der(der).ok().or_else(|| SecretKey::from_sec1_der(der).ok()).map(Self)
    }

    pub(super) fn public(&self) -> String {
        URL_SAFE_NO_PAD.encode(point(&self.0.public_key()))
    }

    /// The `Authorization` field for the push service at `origin`.
    pub(super) fn authorization(&self, origin: &str, contact: &str, now_s: i64) -> String {
        let header = json!({ "typ": "JWT", "alg": "ES256" });
        let claims = json!({ "aud": origin, "exp": now_s + SIGNATURE_LIFETIME_S, "sub": contact });
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");

        let signature: Signature = SigningKey::from(&self.0).sign(signed.as_bytes());
        format!("vapid t={signed}.{}, k={}", URL_SAFE_NO_PAD.encode(signature.to_bytes()), self.public())
    }

    /// A digest that tells nothing without this key.
    pub(super) fn conceal(&self, secret: &[u8]) -> String {
        hex::encode(mac(&self.0.to_bytes(), &[secret]))
    }
}

pub(super) struct DeviceKeys {
    public: PublicKey,
    secret: [u8; 16],
}

impl DeviceKeys {
    pub(super) fn parse(keys: &PushKeys) -> Option<Self> {
        let decode = |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok();
        let public = PublicKey::from_sec1_bytes(&decode(&keys.p256dh)?).ok()?;
        Some(Self { public, secret: decode(&keys.auth)?.try_into().ok()? })
    }

    pub(super) fn encrypt(&self, text: &[u8]) -> Option<Vec<u8>> {
        self.encrypt_with(&SecretKey::generate_from_rng(&mut rand::rng()), rand::random(), text)
    }

    fn encrypt_with(&self, own: &SecretKey, salt: [u8; 16], text: &[u8]) -> Option<Vec<u8>> {
        let own_point = point(&own.public_key());
        let shared = p256::ecdh::diffie_hellman(own.to_nonzero_scalar(), self.public.as_affine());
        let info = [&b"WebPush: info\0"[..], &point(&self.public), &own_point].concat();
        let material = derive(&self.secret, shared.raw_secret_bytes(), &info);

        let key = derive(&salt, material.as_ref(), b"Content-Encoding: aes128gcm\0");
        let key =
            aead::LessSafeKey::new(aead::UnboundKey::new(&aead::AES_128_GCM, &key.as_ref()[..16]).ok()?);
        let nonce = derive(&salt, material.as_ref(), b"Content-Encoding: nonce\0");
        let nonce = aead::Nonce::try_assume_unique_for_key(&nonce.as_ref()[..aead::NONCE_LEN]).ok()?;

        let mut record = [text, &[LAST_RECORD]].concat();
        key.seal_in_place_append_tag(nonce, aead::Aad::empty(), &mut record).ok()?;
        Some([&salt[..], &RECORD_BYTES.to_be_bytes(), &[own_point.len() as u8], &own_point, &record].concat())
    }
}

#[cfg(test)]
mod tests {
    use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

    use super::*;

    fn decode(text: &str) -> Vec<u8> {
        URL_SAFE_NO_PAD.decode(text).unwrap()
    }

    #[test]
    fn the_example_of_rfc_8291_is_reproduced() {
        let keys = PushKeys {
            p256dh: "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4"
                .to_owned(),
            auth: "BTBZMqHH6r4Tts7J_aSIgg==".to_owned(),
        };
        let own = SecretKey::from_slice(&decode("yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw")).unwrap();
        let salt = decode("DGv6ra1nlYgDCS1FRnbzlw").try_into().unwrap();

        let body = DeviceKeys::parse(&keys).unwrap().encrypt_with(
            &own,
            salt,
            b"When I grow up, I want to be a watermelon",
        );
        let expected = "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6Tlz\
            AC8wEqKK6PBru3jl7A_yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN";
        assert_eq!(body, Some(decode(expected)));
    }

    #[test]
    fn a_key_as_an_editor_saves_it_signs_a_token_that_its_public_key_verifies() {
        let pem = format!(
            "\u{feff}{}",
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .unwrap()
                .serialize_pem()
                .replace('\n', "\r\n")
        );
        let key = ServerKey::from_pem(pem.as_bytes()).unwrap();

        let field = key.authorization("https://push.example", "mailto:a@example.org", 0);
        let (token, public) = field.strip_prefix("vapid t=").unwrap().split_once(", k=").unwrap();
        let (signed, signature) = token.rsplit_once('.').unwrap();
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, decode(public))
            .verify(signed.as_bytes(), &decode(signature))
            .unwrap();

        let claims: serde_json::Value =
            serde_json::from_slice(&decode(signed.split_once('.').unwrap().1)).unwrap();
        assert_eq!(
            claims,
            json!({ "aud": "https://push.example", "exp": 43_200, "sub": "mailto:a@example.org" })
        );
    }
}

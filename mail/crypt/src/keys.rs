//! A site's key pairs, and how they wrap the secret of a message.
//!
//! RSA wraps it with OAEP. An EC key agrees on a secret with an ephemeral key, from which PBKDF2 derives an AES-256-CBC key.

use aes::Aes256;
use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt, BlockModeEncrypt, KeyIvInit};
use base64::prelude::{BASE64_STANDARD, Engine};
use p256::elliptic_curve::sec1::ToSec1Point;
use p256::elliptic_curve::{Generate, ecdh};
use p256::pkcs8::der::Encode;
use p256::pkcs8::der::asn1::BitStringRef;
use p256::pkcs8::{DecodePrivateKey, DecodePublicKey, EncodePublicKey, SubjectPublicKeyInfoRef};
use rsa::pkcs1::{DecodeRsaPrivateKey, DecodeRsaPublicKey};
use rsa::{Oaep, PrivateKey as RsaPrivateKey, PublicKey as RsaPublicKey};
use sha1::Sha1;
use sha2::{Digest, Sha256};

/// The SHA-256 hash of a public key in DER.
pub type KeyId = [u8; 32];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("the file has no PEM block that ends in `{0}`")]
    NoPem(&'static str),
    #[error("the key has a password: remove it with `openssl pkey -in OLD -out NEW`")]
    Password,
    #[error(
        "the key is damaged, or is neither RSA with at least 1024 bits nor EC on prime256v1, secp384r1 or secp521r1"
    )]
    Unsupported,
}

/// Returns the ephemeral point, which is empty for RSA, and the wrapped secret.
type Wrap = dyn Fn(&[u8], u32) -> Option<(Vec<u8>, Vec<u8>)> + Send + Sync;
type Unwrap = dyn Fn(&[u8], &[u8], u32) -> Option<Vec<u8>> + Send + Sync;

pub struct PublicKey {
    /// An EC key has one id for its compressed point, which is written, and one for the uncompressed point.
    ids: [KeyId; 2],
    wrap: Box<Wrap>,
}

pub struct PrivateKey {
    public: PublicKey,
    unwrap: Box<Unwrap>,
}

impl PublicKey {
    pub fn from_pem(text: &[u8]) -> Result<Self, KeyError> {
        let key = Self::from_der(&pem_block(text, "PUBLIC KEY")?).ok_or(KeyError::Unsupported)?;
        // A short RSA key must fail now instead of at a delivery.
        key.wrap(&[0; crate::gcm::MATERIAL_BYTES], 1).map(|_| key)
    }

    fn from_der(der: &[u8]) -> Option<Self> {
        macro_rules! try_curves {
            ($($curve:ident),*) => {$(
                if let Ok(key) = $curve::PublicKey::from_public_key_der(der) {
                    let [first, second] = [true, false].map(|compress| ec_id(der, key.to_sec1_point(compress).as_bytes()));
                    let wrap = move |secret: &[u8], rounds: u32| {
                        let ephemeral = $curve::ecdh::EphemeralSecret::generate_from_rng(&mut rand::rng());
                        let point = ephemeral.public_key().to_sec1_point(false).as_bytes().to_vec();
                        let cipher: cbc::Encryptor<Aes256> =
                            derive(ephemeral.diffie_hellman(&key).raw_secret_bytes(), &point, rounds)?;
                        Some((point, cipher.encrypt_padded_vec::<Pkcs7>(secret)))
                    };
                    return Some(Self { ids: [first?, second?], wrap: Box::new(wrap) });
                }
            )*};
        }
        try_curves!(p256, p384, p521);

        let key =
            RsaPublicKey::from_public_key_der(der).or_else(|_| RsaPublicKey::from_pkcs1_der(der)).ok()?;
        let ids = [Sha256::digest(key.to_public_key_der().ok()?.as_bytes()).into(); 2];
        let wrap = move |secret: &[u8], _| {
            Some((Vec::new(), key.encrypt(&mut rand::rng(), Oaep::<Sha1>::new(), secret).ok()?))
        };
        Some(Self { ids, wrap: Box::new(wrap) })
    }

    pub fn id(&self) -> KeyId {
        self.ids[0]
    }

    pub(crate) fn has_id(&self, id: KeyId) -> bool {
        self.ids.contains(&id)
    }

    pub(crate) fn wrap(&self, secret: &[u8], rounds: u32) -> Result<(Vec<u8>, Vec<u8>), KeyError> {
        (self.wrap)(secret, rounds).ok_or(KeyError::Unsupported)
    }
}

impl PrivateKey {
    pub fn from_pem(text: &[u8]) -> Result<Self, KeyError> {
        if String::from_utf8_lossy(text).contains("ENCRYPTED") {
            return Err(KeyError::Password);
        }
        Self::from_der(&pem_block(text, "PRIVATE KEY")?).ok_or(KeyError::Unsupported)
    }

    fn from_der(der: &[u8]) -> Option<Self> {
        macro_rules! try_curves {
            ($($curve:ident),*) => {$(
                if let Ok(key) = $curve::SecretKey::from_pkcs8_der(der).or_else(|_| $curve::SecretKey::from_sec1_der(der)) {
                    let public = PublicKey::from_der(key.public_key().to_public_key_der().ok()?.as_bytes())?;
                    let unwrap = move |point: &[u8], wrapped: &[u8], rounds: u32| {
                        let ephemeral = $curve::PublicKey::from_sec1_bytes(point).ok()?;
                        let shared = ecdh::diffie_hellman(key.to_nonzero_scalar(), ephemeral.as_affine());
                        let cipher: cbc::Decryptor<Aes256> = derive(shared.raw_secret_bytes(), point, rounds)?;
                        cipher.decrypt_padded_vec::<Pkcs7>(wrapped).ok()
                    };
                    return Some(Self { public, unwrap: Box::new(unwrap) });
                }
            )*};
        }
        try_curves!(p256, p384, p521);

        let key = RsaPrivateKey::from_pkcs8_der(der).or_else(|_| RsaPrivateKey::from_pkcs1_der(der)).ok()?;
        let public = PublicKey::from_der(key.to_public_key().to_public_key_der().ok()?.as_bytes())?;
        let unwrap = move |_: &[u8], wrapped: &[u8], _| {
            key.decrypt_blinded(&mut rand::rng(), Oaep::<Sha1>::new(), wrapped).ok()
        };
        Some(Self { public, unwrap: Box::new(unwrap) })
    }

    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    pub(crate) fn unwrap_secret(&self, point: &[u8], wrapped: &[u8], rounds: u32) -> Option<Vec<u8>> {
        (self.unwrap)(point, wrapped, rounds)
    }
}

fn derive<Cipher: KeyIvInit>(shared: &[u8], point: &[u8], rounds: u32) -> Option<Cipher> {
    let material: [u8; 48] = pbkdf2::pbkdf2_hmac_array::<Sha256, 48>(shared, point, rounds);
    Cipher::new_from_slices(&material[..32], &material[32..]).ok()
}

fn ec_id(der: &[u8], point: &[u8]) -> Option<KeyId> {
    let mut info = SubjectPublicKeyInfoRef::try_from(der).ok()?;
    info.subject_public_key = BitStringRef::from_bytes(point).ok()?;
    Some(Sha256::digest(info.to_der().ok()?).into())
}

/// Decodes the first block whose label ends in `label`. Other text and all white space are ignored.
fn pem_block(text: &[u8], label: &'static str) -> Result<Vec<u8>, KeyError> {
    let text = String::from_utf8_lossy(text);
    let block =
        text.split("-----").skip_while(|part| !(part.starts_with("BEGIN ") && part.ends_with(label))).nth(1);
    BASE64_STANDARD
        .decode(block.ok_or(KeyError::NoPem(label))?.replace(char::is_whitespace, ""))
        .map_err(|_| KeyError::Unsupported)
}

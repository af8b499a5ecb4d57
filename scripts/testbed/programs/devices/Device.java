import java.io.*;
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.security.*;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.*;
import javax.net.ssl.*;

/** A device with the TLS of Java. testbed/devices/program.py describes the protocol. */
public class Device {
    static final int TLS_1_0 = 0x0301;
    /** Java derives max_fragment_length from the size of a whole record. This is more than a record adds, and less than 512. */
    static final int RECORD_OVERHEAD_BYTES = 400;

    final Map<String, String> settings = new HashMap<>();
    String stage = "settings";

    public static void main(String[] arguments) throws IOException {
        // It only takes effect together with a maximum packet size.
        System.setProperty("jsse.enableMFLExtension", "true");
        System.out.println(System.getProperty("java.version"));
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) System.out.println(new Device(line).serve());
    }

    Device(String request) {
        for (String word : request.split("\t")) {
            String[] parts = word.split("=", 2);
            settings.put(parts[0], parts[1]);
        }
    }

    String serve() {
        try {
            SSLContext context = context();
            for (int count = number("connections"); count > 0; count--) {
                // The sessions are in the context.
                if (!settings.containsKey("resume")) context = context();
                connect(context);
            }
            return "served";
        } catch (Exception error) {
            return stage + ": " + String.valueOf(error.getMessage()).replace('\n', ' ');
        }
    }

    void connect(SSLContext context) throws IOException {
        try (SSLSocket socket = (SSLSocket) context.getSocketFactory().createSocket("127.0.0.1", number("port"))) {
            socket.setTcpNoDelay(true);
            socket.setSSLParameters(parameters(socket.getSSLParameters()));
            stage = "handshake";
            socket.startHandshake();
            stage = "dialogue";
            ByteBuffer dialogue = ByteBuffer.wrap(Files.readAllBytes(Path.of(settings.get("dialogue"))));
            for (boolean isOwnTurn = true; dialogue.hasRemaining(); isOwnTurn = !isOwnTurn) {
                byte[] step = new byte[Short.toUnsignedInt(dialogue.getShort())];
                dialogue.get(step);
                if (isOwnTurn) socket.getOutputStream().write(step);
                else if (!Arrays.equals(step, socket.getInputStream().readNBytes(step.length))) throw new IOException("unexpected answer");
            }
        }
    }

    SSLContext context() throws IOException, GeneralSecurityException {
        char[] password = {};
        KeyStore trusted = KeyStore.getInstance("JKS");
        trusted.load(null, null);
        trusted.setCertificateEntry("ca", certificates("ca")[0]);
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(trusted);

        KeyStore own = KeyStore.getInstance("JKS");
        own.load(null, null);
        if (settings.containsKey("cert")) {
            Certificate[] chain = certificates("cert");
            byte[] key = Base64.getMimeDecoder().decode(Files.readString(Path.of(settings.get("key"))).replaceAll("-----.*-----", ""));
            KeyFactory factory = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm());
            own.setKeyEntry("device", factory.generatePrivate(new PKCS8EncodedKeySpec(key)), password, chain);
        }
        KeyManagerFactory keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        keys.init(own, password);

        SSLContext context = SSLContext.getInstance("TLS");
        context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
        return context;
    }

    SSLParameters parameters(SSLParameters parameters) {
        if (settings.containsKey("version_max")) {
            List<String> protocols = new ArrayList<>();
            for (int version = number("version_min"); version <= number("version_max"); version++) {
                protocols.add("TLSv1." + (version - TLS_1_0));
            }
            if (settings.containsKey("sslv2_hello")) protocols.add("SSLv2Hello");
            parameters.setProtocols(protocols.toArray(String[]::new));
        }
        if (settings.containsKey("suites")) parameters.setCipherSuites(list("suites").toArray(String[]::new));
        if (settings.containsKey("alpn")) parameters.setApplicationProtocols(list("alpn").toArray(String[]::new));
        if (settings.containsKey("sni")) parameters.setServerNames(List.of(new SNIHostName(settings.get("sni"))));
        if (settings.containsKey("fragment")) parameters.setMaximumPacketSize(number("fragment") + RECORD_OVERHEAD_BYTES);
        parameters.setAlgorithmConstraints(new Only(list("groups"), list("hashes")));
        return parameters;
    }

    Certificate[] certificates(String name) throws IOException, GeneralSecurityException {
        try (InputStream file = new FileInputStream(settings.get(name))) {
            return CertificateFactory.getInstance("X.509").generateCertificates(file).toArray(Certificate[]::new);
        }
    }

    int number(String name) {
        return Integer.parseInt(settings.get(name));
    }

    List<String> list(String name) {
        String text = settings.getOrDefault(name, "");
        return text.isEmpty() ? List.of() : List.of(text.split(","));
    }

    /** Java 17 has no other way to choose groups and hashes for one connection. An empty list permits all. */
    record Only(List<String> groups, List<String> hashes) implements AlgorithmConstraints {
        public boolean permits(Set<CryptoPrimitive> uses, String name, AlgorithmParameters parameters) {
            if (name.matches("x25519|x448|secp\\w+|ffdhe\\d+")) return groups.isEmpty() || groups.contains(name);
            if (name.matches("(rsa|ecdsa|dsa)_\\w+")) return hashes.isEmpty() || hashes.stream().anyMatch(name.toUpperCase()::endsWith);
            return true;
        }

        public boolean permits(Set<CryptoPrimitive> uses, Key key) {
            return true;
        }

        public boolean permits(Set<CryptoPrimitive> uses, String name, Key key, AlgorithmParameters parameters) {
            return true;
        }
    }
}

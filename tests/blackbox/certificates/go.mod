module ringd.test/certificates

go 1.27.0

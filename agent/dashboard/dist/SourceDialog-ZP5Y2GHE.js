import{c as o}from"/assets/chunk-S3XUDXSI.js";import"/assets/chunk-RG3ZBPAI.js";import"/assets/chunk-Q7NXZIYE.js";export{o as SourceDialog};
